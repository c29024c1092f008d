//! Shows how a query was understood, for FT.EXPLAIN.

use super::{Node, Proximity, Query};
use crate::definition::{Definition, FieldType};
use std::fmt::Write;

struct Explanation<'a> {
    query: &'a Query,
    definition: &'a Definition,
    text: String,
    depth: usize,
}

impl Query {
    /// One line for each node, indented by its depth.
    pub fn explain(&self, definition: &Definition) -> String {
        let mut explanation = Explanation { query: self, definition, text: String::new(), depth: 0 };
        match self.nearest {
            Some(nearest) => {
                let head = format!("KNN {} @{}", nearest.count, explanation.name(self.targets[nearest.target].field));
                explanation.nested(&head, std::slice::from_ref(&self.root));
            }
            None => explanation.node(&self.root),
        }
        explanation.text
    }
}

impl Explanation<'_> {
    fn name(&self, field: usize) -> String {
        String::from_utf8_lossy(&self.definition.fields[field].name).into_owned()
    }

    fn line(&mut self, line: &str) {
        _ = writeln!(self.text, "{:1$}{line}", "", 2 * self.depth);
    }

    fn block(&mut self, head: &str, body: &dyn Fn(&mut Self)) {
        self.line(&format!("{head} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn nested(&mut self, head: &str, children: &[Node]) {
        self.block(head, &|this| children.iter().for_each(|child| this.node(child)));
    }

    fn node(&mut self, node: &Node) {
        let query = self.query;
        match node {
            Node::All => self.line("<WILDCARD>"),
            Node::Nothing => self.line("<empty>"),
            Node::Word(word) => self.word(*word),
            Node::Phrase(words) => self.block("EXACT", &|this| words.clone().for_each(|word| this.word(word))),
            Node::Tags(tags) => self.block(&format!("TAG:@{}", self.name(query.tags[*tags].field)), &|this| {
                query.tags[*tags].patterns.iter().for_each(|pattern| this.line(&pattern.to_string()));
            }),
            Node::Range { field, ends: [low, high] } => {
                self.line(&format!("NUMERIC {{{low:.6} <= @{} <= {high:.6}}}", self.name(*field)));
            }
            Node::Circle { field, center, meters } => {
                self.line(&format!(
                    "GEO {}:{{{},{} --> {meters} m}}",
                    self.name(*field),
                    center.longitude,
                    center.latitude
                ));
            }
            Node::Ball { target, radius } => {
                self.line(&format!("VECTOR_RANGE {radius} @{}", self.name(query.targets[*target].field)));
            }
            Node::Missing { field } => self.line(&format!("ISMISSING{{{}}}", self.name(*field))),
            Node::Keys(keys) => self.line(&format!("IDS {{{} keys}}", keys.len())),
            Node::And(children, Proximity { slop, is_ordered }) => {
                let slop = slop.map_or_else(String::new, |slop| format!(" SLOP {slop}"));
                self.nested(&format!("INTERSECT{slop}{}", if *is_ordered { " INORDER" } else { "" }), children);
            }
            Node::Or(children) => self.nested("UNION", children),
            Node::Not(child) => self.nested("NOT", std::slice::from_ref(child)),
            Node::Optional(child) => self.nested("OPTIONAL", std::slice::from_ref(child)),
            Node::Weighted(weight, child) => self.nested(&format!("WEIGHT {weight}"), std::slice::from_ref(child)),
        }
    }

    fn word(&mut self, word: usize) {
        let word = &self.query.words[word];
        let is_searched = |field: &usize| matches!(self.definition.fields[*field].kind, FieldType::Text { number, .. } if word.filter.fields >> number & 1 == 1);
        let names: Vec<String> =
            (0..self.definition.fields.len()).filter(is_searched).map(|field| self.name(field)).collect();
        let is_everywhere = word.filter.fields == self.definition.text_fields(|_| true);
        let fields = if is_everywhere { String::new() } else { format!("@{}:", names.join("|")) };
        match &word.stem {
            Some((stem, _)) => self.block(&format!("{fields}UNION"), &|this| {
                this.line(&word.pattern.to_string());
                this.line(&format!("+{}(expanded)", String::from_utf8_lossy(stem)));
            }),
            None => self.line(&format!("{fields}{}", word.pattern)),
        }
    }
}
