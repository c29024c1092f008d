//! Tidiness: checks the rules of this repository that a compiler does not check.
//!
//! Deliberately not here: matters of taste. Each rule is in a file of its own, with a test that breaks it on purpose.

use crate::step::Failure;
use crate::{compat, cycles, edges, layers, links, sources};

/// Every place where the repository breaks its own rules, as text.
pub fn problems() -> Result<Vec<String>, Failure> {
    let mut problems = edges::problems(&edges::workspace()?);
    let sources = sources::all()?;
    problems.extend(sources::problems(&sources));
    problems.extend(layers::problems(&sources));
    problems.extend(cycles::problems(&sources));
    problems.extend(compat::problems(&sources));
    problems.extend(links::problems(&links::documents()?));
    Ok(problems)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_repository_is_tidy() {
        let problems = super::problems().expect("the repository can be read");
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }
}
