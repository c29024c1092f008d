//! The list of all rows. A new folder of commands adds one line here.
//!
//! A handler that needs a row receives the table through [`Call`](engine::Call).

use crate::{
    blobs, documents, filters, hashes, hll, hustdb, keys, lists, queues, search, server, sets, sorted_sets, streams,
    strings,
};
use engine::spec::Spec;
use engine::table::Table;
use engine::{handlers, scripts};

/// The rows of each folder. Those of each file are sorted by name.
static GROUPS: &[&[&[Spec]]] = &[
    blobs::ROWS,
    documents::ROWS,
    filters::ROWS,
    handlers::ROWS,
    hashes::ROWS,
    hll::ROWS,
    hustdb::ROWS,
    keys::ROWS,
    lists::ROWS,
    queues::ROWS,
    scripts::ROWS,
    search::ROWS,
    server::ROWS,
    sets::ROWS,
    sorted_sets::ROWS,
    streams::ROWS,
    strings::ROWS,
];

/// The table of all commands. The first call also makes it that of [`engine::table()`].
#[inline]
pub fn table() -> &'static Table {
    engine::table::install(|| Table::new(GROUPS.iter().copied().flatten().copied().flatten()))
}

/// Installs the table when a program starts. It is for the unit tests of other crates, which have no `main` to call [`table`].
#[macro_export]
macro_rules! install_table_at_start {
    () => {
        #[used]
        #[unsafe(link_section = ".init_array")]
        static INSTALL_TABLE: extern "C" fn() = {
            extern "C" fn install() {
                $crate::groups::table();
            }
            install
        };
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::spec::Flags;

    #[test]
    fn names_are_unique_and_sorted_within_their_file() {
        assert!(table().all().windows(2).all(|pair| pair[0].name < pair[1].name));
        for rows in GROUPS.iter().copied().flatten() {
            assert!(rows.is_sorted_by(|a, b| a.name < b.name));
        }
    }

    #[test]
    fn these_act_on_the_connection_and_no_others() {
        let acts = |number: &u16| table().by_number(*number).flags.has(Flags::OF_CONNECTION);
        let numbers = (0..table().number_count() as u16).filter(acts);
        let names: Vec<String> = numbers.map(|number| table().full_name(number)).collect();
        let expected = "auth client|caching client|capa client|import-source client|no-evict client|no-touch client|reply \
                        client|setinfo client|setname client|tracking discard exec hello level monitor multi psubscribe psync \
                        punsubscribe quit readonly readwrite replconf reset script|debug select ssubscribe subscribe \
                        sunsubscribe sync unsubscribe unwatch watch";
        assert_eq!(names.join(" "), expected);
    }
}
