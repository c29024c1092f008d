//! Reads figures and versions back from a page that `report` wrote.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::error::Error;
use crate::section;

/// The text of one measurement.
pub struct Published {
    name: &'static str,
    text: String,
}

impl Published {
    /// Reads the measurement `name` from its page in `dir`.
    pub fn read(dir: &Path, name: &'static str) -> Result<Self, Error> {
        let missing = || Error::NoPage { page: name, dir: dir.into() };
        match fs::read_to_string(dir.join(section::file_of(name))) {
            Ok(page) => Ok(Self { name, text: page[section::find(&page, name).ok_or_else(missing)?].to_owned() }),
            Err(source) if source.kind() == ErrorKind::NotFound => Err(missing()),
            Err(source) => Err(Error::Io { op: "read a page", source }),
        }
    }

    fn lacks(&self, what: String) -> Error {
        Error::NotOnPage { page: self.name, what }
    }

    /// Fails unless the page contains `statement`.
    pub fn expect(&self, statement: &str) -> Result<(), Error> {
        if self.text.contains(statement) { Ok(()) } else { Err(self.lacks(format!("the statement \"{statement}\""))) }
    }

    /// The version number of a program. MinIO's is the date of its release.
    pub fn version(&self, program: &str) -> Result<String, Error> {
        let prefix = format!("- {program}: ");
        let number = self.text.lines().find_map(|line| line.strip_prefix(&prefix)).and_then(|line| {
            let from_digit = &line[line.find(|c: char| c.is_ascii_digit())?..];
            from_digit.split(|c: char| !c.is_ascii_digit() && c != '.' && c != '-').next()
        });
        number.map(String::from).ok_or_else(|| self.lacks(format!("the version of {program}")))
    }

    /// The rows of the table under `heading`, beginning with its head.
    fn table(&self, heading: &str) -> Vec<Vec<&str>> {
        let section = self.text.lines().skip_while(|line| line.strip_prefix("### ") != Some(heading)).skip(1);
        let rows = section.take_while(|line| !line.starts_with("### ")).filter(|line| line.starts_with("| "));
        rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
    }

    /// The first cell of the last row of a table.
    pub fn last_row_name(&self, heading: &str) -> Result<&str, Error> {
        self.table(heading).last().map(|row| row[0]).ok_or_else(|| self.lacks(format!("the table \"{heading}\"")))
    }

    /// The median in `column` of the row that begins with the cells `row`. It is positive.
    pub fn figure(&self, heading: &str, row: &[&str], column: &str) -> Result<f64, Error> {
        let table = self.table(heading);
        let find = || {
            let at = table.first()?.iter().position(|head| *head == column)?;
            let cell = table.iter().find(|cells| cells.starts_with(row))?.get(at)?;
            cell.split(' ').next()?.parse::<f64>().ok().filter(|figure| figure.is_normal() && 0.0 < *figure)
        };
        find().ok_or_else(|| self.lacks(format!("\"{column}\" of \"{}\" under \"{heading}\"", row.join(", "))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "- valkey: Valkey server v=9.1.0 sha=30d8:0\n- minio: minio version RELEASE.2025-01-20T14-49-07Z\n\
                        - beanstalkd: beanstalkd\n\n### One\n\nAbout.\n\n| a | b | µs |\n|---|---:|---:|\n\
                        | 1 | x | 2.50 (2.00..3.00) |\n| 16 | x | too short |\n\n### Two\n\n| a | µs |\n|---|---:|\n| 7 | 9 |\n";

    #[test]
    fn versions_are_the_numbers_in_the_programs_own_lines() {
        let page = Published { name: "page", text: TEXT.into() };
        assert_eq!(page.version("valkey").unwrap(), "9.1.0");
        assert_eq!(page.version("minio").unwrap(), "2025-01-20");
        assert!(page.version("beanstalkd").is_err());
        assert!(page.version("redis").is_err());
    }

    #[test]
    fn a_figure_comes_from_its_table_row_and_column_or_is_an_error() {
        let page = Published { name: "page", text: TEXT.into() };
        assert_eq!(page.figure("One", &["1", "x"], "µs").unwrap(), 2.5);
        assert_eq!(page.last_row_name("One").unwrap(), "16");
        for (heading, row, column) in
            [("One", "16", "µs"), ("One", "7", "µs"), ("One", "1", "ms"), ("Three", "1", "µs")]
        {
            assert!(matches!(page.figure(heading, &[row], column), Err(Error::NotOnPage { .. })));
        }
    }
}
