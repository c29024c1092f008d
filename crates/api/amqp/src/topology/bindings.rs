//! The bindings of one exchange.
//!
//! Two bindings are *equivalent* if they differ only in the order of their arguments. A binding keeps the order with
//! which it was created, because its stored row contains the arguments as they were sent.

use crate::names::Name;
use crate::topology::topics::TopicTrie;
use std::collections::BTreeSet;
use wire::amqp::{FieldValue, Table};

/// The destination of a binding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Target {
    /// A queue.
    Queue(Name),
    /// Another exchange.
    Exchange(Name),
}

impl Target {
    /// The name of the queue or the exchange.
    pub fn name(&self) -> &Name {
        let (Target::Queue(name) | Target::Exchange(name)) = self;
        name
    }
}

/// A binding of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Binding {
    /// The key or the pattern.
    pub key: Name,
    /// Where messages go.
    pub target: Target,
    /// Its arguments, as an encoded field table.
    pub arguments: Box<[u8]>,
}

impl Binding {
    /// About its memory. It is in two trees, whose nodes are partly empty.
    pub fn bytes(&self) -> usize {
        let (Target::Queue(name) | Target::Exchange(name)) = &self.target;
        4 * size_of::<Binding>() + self.key.len() + name.len() + self.arguments.len()
    }

    fn has_same_arguments(&self, other: &Binding) -> bool {
        let (own, other) = (sorted_entries(&self.arguments), sorted_entries(&other.arguments));
        own.len() == other.len()
            && own.iter().zip(&other).all(|(own, other)| own.0 == other.0 && own.1.is_same(&other.1))
    }
}

fn sorted_entries(table: &[u8]) -> Vec<(&[u8], FieldValue<'_>)> {
    let mut entries: Vec<_> = Table::of(table).unwrap_or_default().iter().collect();
    entries.sort_by_key(|(name, _)| *name);
    entries
}

/// A set of bindings, sorted by key.
#[derive(Clone, Debug)]
pub struct Bindings {
    all: BTreeSet<Binding>,
    /// The target and the key of each binding.
    by_target: BTreeSet<(Target, Name)>,
    /// The keys of all bindings, if they are topic patterns.
    topics: Option<TopicTrie>,
    bytes: usize,
}

impl Bindings {
    /// An empty set. With `has_topics`, the keys are topic patterns.
    pub fn new(has_topics: bool) -> Bindings {
        Bindings {
            all: BTreeSet::new(),
            by_target: BTreeSet::new(),
            topics: has_topics.then(TopicTrie::default),
            bytes: 0,
        }
    }

    /// About their memory.
    pub fn bytes(&self) -> usize {
        self.bytes + self.topics.as_ref().map_or(0, TopicTrie::bytes)
    }

    /// The bindings whose topic patterns match a routing key.
    pub fn matching_topic(&self, key: &[u8]) -> impl Iterator<Item = &Binding> + use<'_> {
        let patterns = self.topics.as_ref().map(|topics| topics.matching(key));
        patterns.into_iter().flatten().flat_map(|pattern| self.with_key(pattern))
    }

    /// Whether there are no bindings.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// All bindings.
    pub fn iter(&self) -> impl Iterator<Item = &Binding> {
        self.all.iter()
    }

    /// The bindings with this key.
    pub fn with_key<'b>(&'b self, key: &'b [u8]) -> impl Iterator<Item = &'b Binding> {
        // A queue with an empty name is the smallest target.
        let first = Binding { key: key.into(), target: Target::Queue([][..].into()), arguments: [].into() };
        self.all.range(first..).take_while(move |binding| *binding.key == *key)
    }

    /// The bindings to a queue or an exchange.
    pub fn with_target<'b>(&'b self, target: &'b Target) -> impl Iterator<Item = &'b Binding> {
        let keys = self.by_target.range((target.clone(), Name::default())..).take_while(move |(one, _)| one == target);
        keys.flat_map(move |(target, key)| self.parallel(key, target))
    }

    /// The bindings with this key and this target, which differ in their arguments.
    fn parallel<'b>(&'b self, key: &'b Name, target: &'b Target) -> impl Iterator<Item = &'b Binding> {
        let first = Binding { key: key.clone(), target: target.clone(), arguments: [].into() };
        self.all.range(first..).take_while(move |one| one.key == *key && one.target == *target)
    }

    /// The bindings that are equivalent to `binding`. Earlier releases may have stored several.
    pub fn equivalent<'b>(&'b self, binding: &'b Binding) -> impl Iterator<Item = &'b Binding> {
        self.parallel(&binding.key, &binding.target).filter(|one| one.has_same_arguments(binding))
    }

    /// Adds a binding.
    pub fn insert(&mut self, binding: Binding) {
        if let Some(topics) = &mut self.topics {
            topics.insert(&binding.key);
        }
        self.by_target.insert((binding.target.clone(), binding.key.clone()));
        let bytes = binding.bytes();
        if self.all.insert(binding) {
            self.bytes += bytes;
        }
    }

    /// Removes exactly this binding.
    pub fn remove(&mut self, binding: &Binding) {
        if self.all.remove(binding) {
            self.bytes -= binding.bytes();
        }
        if self.parallel(&binding.key, &binding.target).next().is_none() {
            self.by_target.remove(&(binding.target.clone(), binding.key.clone()));
        }
        if self.with_key(&binding.key).next().is_none()
            && let Some(topics) = &mut self.topics
        {
            topics.remove(&binding.key);
        }
    }

    /// Removes the bindings to a queue or an exchange.
    pub fn remove_to(&mut self, target: &Target) {
        let gone: Vec<Binding> = self.with_target(target).cloned().collect();
        for binding in &gone {
            self.remove(binding);
        }
    }
}
