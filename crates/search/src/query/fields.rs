//! The conditions that name a field: tags, ranges, circles and vectors.
//!
//! In dialect 1, a condition on an unknown field, or on one of another type, matches nothing. Later dialects refuse it.

use super::parse::{NO_EMPTY_VALUES, Parsed, Parser};
use super::scanner::unescape;
use super::{Nearest, Node, Tags, Target};
use crate::definition::{FieldType, Flag};
use crate::error::{Error, invalid, shown};
use crate::place::{Place, meters_in};
use crate::text::{Pattern, is_word_byte, lowercase};
use crate::vector::Probe;
use base::number::{parse_f64, parse_u64};

/// The end of a range that a text such as `5` or `(5` gives. `step` moves an excluded one inwards.
pub(crate) fn bound_of(text: &[u8], step: fn(f64) -> f64) -> Option<f64> {
    text.strip_prefix(b"(").map_or_else(|| parse_f64(text), |excluded| parse_f64(excluded).map(step))
}

/// The condition for a longitude, a latitude, a radius and its unit.
pub(crate) fn circle_of(field: usize, [longitude, latitude, radius, unit]: [&[u8]; 4]) -> Option<Node> {
    let center = Place::new(parse_f64(longitude)?, parse_f64(latitude)?)?;
    let meters = parse_f64(radius).filter(|radius| 0.0 <= *radius)? * meters_in(unit)?;
    Some(Node::Circle { field, center, meters })
}

/// A name in a query, and where it is.
struct Name {
    text: Vec<u8>,
    offset: usize,
}

impl Parser<'_> {
    fn name(&mut self) -> Result<Name, Error> {
        self.scanner.skip_whitespace();
        let offset = self.scanner.at;
        Ok(Name { text: self.scanner.word()?, offset })
    }

    /// The index of a field of this type. `None` if the condition matches nothing.
    fn resolve(&self, name: &Name, type_name: &str) -> Result<Option<usize>, Error> {
        let problem = match self.definition.field_named(&name.text).map(|index| (index, &self.definition.fields[index]))
        {
            Some((index, field)) if field.kind.name() == type_name => {
                return Ok((!field.has(Flag::NoIndex)).then_some(index));
            }
            Some(_) => "Syntax error: the field has another type",
            None => "Unknown field",
        };
        let is_lenient = self.scanner.dialect == 1 && type_name != "VECTOR";
        if is_lenient { Ok(None) } else { Err(Error::At { problem, offset: name.offset, near: shown(&name.text) }) }
    }

    /// Reads `@name:…`, or a comparison such as `@name>=5`.
    pub(super) fn field_condition(&mut self) -> Parsed {
        if self.has_named_fields && 1 < self.scanner.dialect {
            return Err(self.scanner.error());
        }
        self.scanner.expect("@")?;
        let mut names = vec![self.name()?];
        while self.scanner.take("|") {
            self.scanner.take("@");
            names.push(self.name()?);
        }
        let node = match &names[..] {
            [name] if self.scanner.take_all(&[":", "{"]) => self.tags(name)?,
            [name] if self.scanner.take_all(&[":", "["]) => self.bracketed(name)?,
            _ if self.scanner.take(":") => return self.in_text_fields(&names),
            [name] => self.comparison(name)?,
            _ => return Err(self.scanner.error()),
        };
        Ok(Some(node.unwrap_or(Node::Nothing)))
    }

    fn in_text_fields(&mut self, names: &[Name]) -> Parsed {
        names.iter().try_for_each(|name| self.resolve(name, "TEXT").map(drop))?;
        let outer = (self.fields, self.has_named_fields);
        self.fields &= self.definition.text_fields(|field| names.iter().any(|name| *name.text == *field.name));
        self.has_named_fields = true;
        let node = self.text_operand();
        (self.fields, self.has_named_fields) = outer;
        node
    }

    /// Reads the rest of `ismissing(@name)`.
    pub(super) fn missing_field(&mut self) -> Parsed {
        let name = self.name()?;
        self.scanner.expect(")")?;
        match self.definition.field_named(&name.text) {
            Some(field) if self.definition.fields[field].has(Flag::IndexMissing) => Ok(Some(Node::Missing { field })),
            Some(_) => {
                Err(invalid!("'ismissing' requires field '{}' to be defined with 'INDEXMISSING'", shown(&name.text)))
            }
            None => Err(Error::at("Unknown field", self.scanner.text, name.offset)),
        }
    }

    fn tags(&mut self, name: &Name) -> Parsed {
        let field = self.resolve(name, "TAG")?;
        let has = |flag| field.is_some_and(|field| self.definition.fields[field].has(flag));
        let (is_case_sensitive, has_empty) = (has(Flag::CaseSensitive), has(Flag::IndexEmpty));
        let mut patterns = vec![self.tag(is_case_sensitive)?];
        while self.scanner.take("|") {
            patterns.push(self.tag(is_case_sensitive)?);
        }
        self.scanner.expect("}")?;
        let Some(field) = field else { return Ok(None) };
        if !has_empty && patterns.contains(&Pattern::Exact(Vec::new())) {
            return Err(invalid!("{NO_EMPTY_VALUES}"));
        }
        self.query.tags.push(Tags { field, patterns });
        Ok(Some(Node::Tags(self.query.tags.len() - 1)))
    }

    fn tag(&mut self, is_case_sensitive: bool) -> Result<Pattern, Error> {
        let fold = |text: Vec<u8>| if is_case_sensitive { text } else { lowercase(&text) };
        self.scanner.skip_whitespace();
        if let Some(glob) = self.glob()? {
            return Ok(Pattern::Glob(fold(glob)));
        }
        let has_leading_star = self.scanner.take_adjacent("*");
        let text = match self.scanner.rest() {
            [b'"', ..] => unescape(self.scanner.quoted()?),
            [b'\'', ..] if 1 < self.scanner.dialect => unescape(self.scanner.quoted()?),
            [b'$', next, ..] if is_word_byte(*next) => self.scanner.parameter()?.to_vec(),
            _ => self.unquoted_tag()?,
        };
        Ok(Pattern::affix(has_leading_star, fold(text), self.scanner.take_adjacent("*")))
    }

    /// Reads the words of a tag, and joins them with single spaces.
    fn unquoted_tag(&mut self) -> Result<Vec<u8>, Error> {
        let mut words = Vec::new();
        while let word @ [_, ..] = self.scanner.until(|byte| byte.is_ascii_whitespace() || b"{|}*".contains(&byte)) {
            words.push(unescape(word));
            self.scanner.skip_whitespace();
        }
        if words.is_empty() { Err(self.scanner.error()) } else { Ok(words.join(&b' ')) }
    }

    /// Reads a number, which may be a parameter with a sign.
    fn number(&mut self) -> Result<f64, Error> {
        self.scanner.skip_whitespace();
        let is_negated = self.scanner.rest().starts_with(b"-$");
        self.scanner.at += usize::from(is_negated || self.scanner.rest().starts_with(b"+$"));
        self.scanner.parsed(parse_f64).map(|number| if is_negated { -number } else { number })
    }

    /// Reads one end of a range. `step` moves an excluded one inwards.
    fn bound(&mut self, step: fn(f64) -> f64) -> Result<f64, Error> {
        match self.scanner.rest().trim_ascii_start() {
            [b'$', ..] => self.scanner.parsed(|text| bound_of(text, step)),
            _ if self.scanner.take("(") => self.number().map(step),
            _ => self.number(),
        }
    }

    fn range(&mut self, name: &Name, ends: [f64; 2]) -> Parsed {
        let field = self.resolve(name, "NUMERIC")?;
        self.query.ranged_fields.extend(field);
        Ok(field.map(|field| Node::Range { field, ends }))
    }

    fn comparison(&mut self, name: &Name) -> Parsed {
        let operator = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.scanner.take(operator));
        let operator = operator.ok_or_else(|| self.scanner.error())?;
        let number = self.number()?;
        let ends = match operator {
            "<=" => [f64::NEG_INFINITY, number],
            "<" => [f64::NEG_INFINITY, number.next_down()],
            ">=" => [number, f64::INFINITY],
            ">" => [number.next_up(), f64::INFINITY],
            _ => [number, number],
        };
        let range = self.range(name, ends)?;
        Ok(if operator == "!=" { range.map(|range| Node::Not(Box::new(range))) } else { range })
    }

    /// Reads what follows `@name:[`.
    fn bracketed(&mut self, name: &Name) -> Parsed {
        let kind = self.definition.field_named(&name.text).map(|field| &self.definition.fields[field].kind);
        let is_circle = matches!(kind, Some(FieldType::Geo));
        if let Some(shape) =
            ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].into_iter().find(|word| self.scanner.take(word))
        {
            return Err(Error::unsupported(shape));
        }
        let node = if self.scanner.take("VECTOR_RANGE") {
            let radius = self.scanner.parsed(|text| parse_f64(text).filter(|radius| 0.0 <= *radius))?;
            Some(Node::Ball { radius, target: self.target(name)? })
        } else if is_circle {
            self.circle(name)?
        } else {
            let low = self.bound(f64::next_up)?;
            self.scanner.take(",");
            let high = if self.scanner.rest().starts_with(b"]") { low } else { self.bound(f64::next_down)? };
            self.range(name, [low, high])?
        };
        self.scanner.expect("]")?;
        Ok(node)
    }

    fn circle(&mut self, name: &Name) -> Parsed {
        let start = self.scanner.at;
        let mut values = [&b""[..]; 4];
        for value in &mut values {
            *value = self.scanner.value()?;
            self.scanner.take(",");
        }
        let field = self.resolve(name, "GEO")?;
        self.query.ranged_fields.extend(field);
        let invalid =
            || Error::at("Syntax error: expected longitude, latitude, radius and unit", self.scanner.text, start);
        field.map(|field| circle_of(field, values).ok_or_else(invalid)).transpose()
    }

    /// Reads the parameter with a vector. Returns the index of its target.
    fn target(&mut self, name: &Name) -> Result<usize, Error> {
        let field = self.resolve(name, "VECTOR")?.expect("a vector cannot have NOINDEX");
        let FieldType::Vector { space, .. } = self.definition.fields[field].kind else {
            unreachable!("its type was checked")
        };
        let vector = self.scanner.parameter()?;
        let (given, expected) = (vector.len(), space.vector_bytes());
        let probe = Probe::new(space, vector).ok_or_else(|| {
            if given == expected {
                invalid!("The query vector has an element that is not finite")
            } else {
                invalid!("query vector blob size ({given}) does not match index's expected size ({expected}).")
            }
        })?;
        self.query.targets.push(Target { field, probe, name: None });
        Ok(self.query.targets.len() - 1)
    }

    /// Reads what follows `=>[`.
    pub(super) fn nearest(&mut self) -> Result<(), Error> {
        self.scanner.expect("KNN")?;
        let count = self.count()?;
        self.scanner.expect("@")?;
        let name = self.name()?;
        let target = self.target(&name)?;
        self.query.targets[target].name = Some([b"__", &name.text[..], b"_score"].concat().into());
        let FieldType::Vector { hnsw, .. } = self.definition.fields[self.query.targets[target].field].kind else {
            unreachable!("its type was checked")
        };
        let mut nearest = Nearest { count, target, effort: hnsw.map(|hnsw| hnsw.ef_runtime) };
        while !self.scanner.take("]") {
            let attribute = shown(&self.scanner.word()?).to_ascii_uppercase();
            self.nearest_attribute(&mut nearest, &attribute)?;
        }
        if self.scanner.take_all(&["=>", "{"]) {
            while let Some(attribute) = self.attribute_name()? {
                self.nearest_attribute(&mut nearest, &attribute)?;
            }
        }
        self.query.nearest = Some(nearest);
        Ok(())
    }

    fn count(&mut self) -> Result<usize, Error> {
        self.scanner.parsed(|text| usize::try_from(parse_u64(text)?).ok())
    }

    fn nearest_attribute(&mut self, nearest: &mut Nearest, name: &str) -> Result<(), Error> {
        match name {
            "AS" | "YIELD_DISTANCE_AS" => self.query.targets[nearest.target].name = Some(self.scanner.value()?.into()),
            "EF_RUNTIME" => {
                let effort = self.count()?;
                nearest.effort = nearest.effort.and(Some(effort));
            }
            "HYBRID_POLICY" => {
                let is_exact = |text: &[u8]| {
                    [&b"BATCHES"[..], b"ADHOC_BF"].iter().position(|known| known.eq_ignore_ascii_case(text))
                };
                if self.scanner.parsed(is_exact)? == 1 {
                    nearest.effort = None;
                }
            }
            // The filter always runs first, and every shard returns its k nearest.
            "BATCH_SIZE" | "SHARD_K_RATIO" => _ = self.number()?,
            _ => return Err(Error::unsupported(format!("In KNN, the attribute {name}"))),
        }
        Ok(())
    }
}
