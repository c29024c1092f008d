//! MOVE and COPY take a queue to another database, wherever the bodies of its jobs are.

use crate::harness::Node;
use crate::replay::check;
use engine::Session;
use keyspace::NAMES_DB;

/// One body is in the queue, one has a string of its own, and one is shared with the queue `other`.
fn bodies() -> [String; 3] {
    ["small".to_owned(), "l".repeat(5_000), "s".repeat(70_000)]
}

fn filled() -> (Node, Session) {
    let (mut node, mut session) = (Node::new(), Node::connect(1));
    let [small, large, shared] = bodies();
    node.line(&mut session, &format!("ADDJOB q {small} 0"));
    node.line(&mut session, &format!("ADDJOB q {large} 0"));
    node.line(&mut session, &format!("AMQP PUBLISH headers {shared} q ADD 0 other ADD 0"));
    assert_eq!(body_entry_count(&node), 3);
    (node, session)
}

/// Counts body strings, shared bodies and their reference counts.
fn body_entry_count(node: &Node) -> usize {
    // The databases of bodies come just before that of the names.
    let dbs = || NAMES_DB - base::DB_COUNT as u8..NAMES_DB;
    node.load_all();
    node.keyspace.ids().flat_map(|id| dbs().map(move |db| node.keyspace.lock(id).index(db).len())).sum()
}

fn has_all_bodies(node: &mut Node, session: &mut Session, db: u8) -> bool {
    node.line(session, &format!("SELECT {db}"));
    let jobs = String::from_utf8(node.line(session, "QPEEK q 10").reply).expect("the bodies are text");
    bodies().iter().all(|body| jobs.contains(&format!("\n{body}\r")))
}

#[test]
fn a_queue_takes_its_bodies_to_another_database() {
    let cases: [(&[&str], &[u8]); 6] = [
        (&["MOVE q 1"], &[1]),
        (&["COPY q q DB 1"], &[0, 1]),
        (&["COPY q q DB 1", "COPY q q DB 1 REPLACE", "DEL q"], &[1]),
        (&["MULTI", "MOVE q 1", "SELECT 1", "MOVE q 0", "EXEC"], &[0]),
        (&["MULTI", "COPY q q DB 1", "FLUSHDB", "SELECT 1", "COPY q q DB 0", "EXEC"], &[0, 1]),
        (&["MULTI", "MOVE q 1", "QSET full MAXLEN 1", "ADDJOB full one 0", "ADDJOB full two 0", "EXEC"], &[0]),
    ];
    for ((lines, dbs), is_spilled) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let (mut node, mut session) = filled();
        for line in lines {
            if is_spilled {
                node.spill_all();
            }
            node.line(&mut session, line);
        }
        for db in [0, 1] {
            assert_eq!(has_all_bodies(&mut node, &mut session, db), dbs.contains(&db), "{lines:?}, database {db}");
        }
        check(&node).expect("a replay gives the same state");
        for line in ["SELECT 0", "DEL q other", "SELECT 1", "DEL q"] {
            node.line(&mut session, line);
        }
        assert_eq!(body_entry_count(&node), 0, "{lines:?}");
    }
}
