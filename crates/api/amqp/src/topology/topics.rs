//! The patterns of a topic exchange, as a trie of words. In a pattern, `*` is one word and `#` is any number of words.
//!
//! A lookup follows all matching paths at once and visits each node at most once for each word. Its cost does not depend
//! on patterns that fail to match at their first word.
//!
//! Invariant: every leaf ends a pattern.

use crate::names::Name;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

const ROOT: usize = 0;
/// About the time to follow one node, and its memory with its map or set.
const VISIT_NS: usize = 400;
const NODE_BYTES: usize = size_of::<Node>() + 160;

#[derive(Clone, Debug, Default)]
struct Node {
    children: HashMap<Box<[u8]>, usize>,
    /// The patterns that end here. They differ only in how often they repeat `#`.
    patterns: BTreeSet<Name>,
    /// Its word is `#`.
    repeats: bool,
}

/// A set of patterns. The nodes are in a vector, so that nothing recurses on a long pattern.
#[derive(Clone, Debug)]
pub struct TopicTrie {
    nodes: Vec<Node>,
    unused: Vec<usize>,
}

/// The words of a pattern or a routing key. An empty text has none.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'.').filter(|_| !text.is_empty())
}

/// The words of a pattern, with one `#` for several in a row. Each of those would lead to all that follow it.
fn path_of(pattern: &[u8]) -> Vec<&[u8]> {
    let mut path: Vec<&[u8]> = words(pattern).collect();
    path.dedup_by(|word, previous| word == b"#" && previous == b"#");
    path
}

impl Default for TopicTrie {
    fn default() -> Self {
        TopicTrie { nodes: vec![Node::default()], unused: Vec::new() }
    }
}

impl TopicTrie {
    /// About its memory.
    pub fn bytes(&self) -> usize {
        (self.nodes.len() - self.unused.len()) * NODE_BYTES
    }

    /// Adds a pattern, unless it is present.
    pub fn insert(&mut self, pattern: &Name) {
        let mut at = ROOT;
        for word in path_of(pattern) {
            at = self.child(at, word).unwrap_or_else(|| self.add_child(at, word));
        }
        self.nodes[at].patterns.insert(Arc::clone(pattern));
    }

    /// Removes a pattern, if it is present.
    pub fn remove(&mut self, pattern: &[u8]) {
        let (mut at, mut path) = (ROOT, Vec::new());
        for word in path_of(pattern) {
            let Some(child) = self.child(at, word) else { return };
            path.push((at, word));
            at = child;
        }
        self.nodes[at].patterns.remove(pattern);
        while self.nodes[at].patterns.is_empty()
            && self.nodes[at].children.is_empty()
            && let Some((parent, word)) = path.pop()
        {
            self.nodes[parent].children.remove(word);
            self.nodes[at] = Node::default();
            self.unused.push(at);
            at = parent;
        }
    }

    /// The patterns that match a routing key.
    pub fn matching(&self, key: &[u8]) -> Vec<&Name> {
        let (mut current, mut next) = (Vec::new(), Vec::new());
        self.enter(ROOT, &mut current);
        let mut visited_count = 0usize;
        for word in words(key) {
            if visited_count.checked_ilog2() < (visited_count + current.len()).checked_ilog2() {
                budget::expect_work(visited_count + current.len(), VISIT_NS);
            }
            visited_count += current.len();
            for at in current.drain(..) {
                let same = self.nodes[at].repeats.then_some(at);
                for node in [same, self.child(at, word), self.child(at, b"*")].into_iter().flatten() {
                    self.enter(node, &mut next);
                }
            }
            next.sort_unstable();
            next.dedup();
            std::mem::swap(&mut current, &mut next);
        }
        current.into_iter().flat_map(|at| &self.nodes[at].patterns).collect()
    }

    /// Adds a node to `reached`, and the `#` nodes that follow it, because those can match no word at all.
    fn enter(&self, node: usize, reached: &mut Vec<usize>) {
        reached.extend(std::iter::successors(Some(node), |at| self.child(*at, b"#")));
    }

    fn child(&self, parent: usize, word: &[u8]) -> Option<usize> {
        self.nodes[parent].children.get(word).copied()
    }

    fn add_child(&mut self, parent: usize, word: &[u8]) -> usize {
        let child = self.unused.pop().unwrap_or_else(|| {
            self.nodes.push(Node::default());
            self.nodes.len() - 1
        });
        self.nodes[child].repeats = word == b"#";
        self.nodes[parent].children.insert(word.into(), child);
        child
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_match_words() {
        for (pattern, key, expected) in [
            ("a.b", "a.b", true),
            ("a.*", "a.b", true),
            ("a.*", "a", false),
            ("a.*", "a.b.c", false),
            ("#", "", true),
            ("#", "a.b.c", true),
            ("a.#", "a", true),
            ("a.#.c", "a.b.c.c", true),
            ("a.#.c", "a.b.c.d", false),
            ("#.b.#", "a.b.c", true),
            ("*.#.*", "a", false),
            ("*.#.*", "a.b", true),
            ("*", "", false),
            ("", "", true),
            ("a..b", "a..b", true),
            ("a.*.b", "a..b", true),
        ] {
            let mut trie = TopicTrie::default();
            trie.insert(&pattern.as_bytes().into());
            assert_eq!(trie.matching(key.as_bytes()).len(), usize::from(expected), "{pattern} {key}");
        }
    }

    #[test]
    fn repeated_wildcards_share_a_node() {
        let mut trie = TopicTrie::default();
        for count in 1..=100 {
            trie.insert(&vec!["#"; count].join(".").as_bytes().into());
        }
        assert_eq!((trie.nodes.len(), trie.matching(b"a.b").len()), (2, 100));
    }

    /// All texts of up to four of these words.
    fn texts(alphabet: &[&str]) -> Vec<Name> {
        let (mut all, mut longest) = (vec![Vec::new()], vec![Vec::<&str>::new()]);
        for _ in 0..4 {
            longest =
                longest.iter().flat_map(|head| alphabet.iter().map(|word| [&head[..], &[*word]].concat())).collect();
            all.extend(longest.clone());
        }
        all.iter().map(|words| words.join(".").as_bytes().into()).collect()
    }

    fn is_match(pattern: &[&[u8]], key: &[&[u8]]) -> bool {
        match (pattern, key) {
            ([], _) => key.is_empty(),
            ([b"#", rest @ ..], _) => (0..=key.len()).any(|taken| is_match(rest, &key[taken..])),
            ([part, rest @ ..], [word, tail @ ..]) => (*part == b"*" || part == word) && is_match(rest, tail),
            (_, []) => false,
        }
    }

    #[test]
    fn the_trie_agrees_with_the_definition_while_patterns_are_removed() {
        let (mut trie, mut patterns) = (TopicTrie::default(), texts(&["a", "b", "*", "#"]));
        for pattern in &patterns {
            trie.insert(pattern);
        }
        while !patterns.is_empty() {
            for key in texts(&["a", "b", "#"]) {
                let key_words: Vec<&[u8]> = words(&key).collect();
                let matches = |pattern: &&Name| is_match(&words(pattern).collect::<Vec<_>>(), &key_words);
                let (mut expected, mut found) =
                    (patterns.iter().filter(matches).collect::<Vec<_>>(), trie.matching(&key));
                expected.sort();
                found.sort();
                assert_eq!(found, expected);
            }
            for pattern in patterns.iter().step_by(2) {
                trie.remove(pattern);
            }
            patterns = patterns.into_iter().skip(1).step_by(2).collect();
        }
        assert_eq!(trie.unused.len() + 1, trie.nodes.len(), "only the root is left");
    }
}
