//! Transactions and scripts whose user is changed while they run.

use crate::harness::Node;
use commands::groups::table;
use engine::Host;
use engine::acl::{Defaults, Users, parse_users};
use engine::nested::{Inner, Observer};
use engine::run::{Engine, Ran, Scratch, resolve, run};
use wire::args::ArgsQueue;

/// Replaces the rules of the user `worker` after each step.
struct Administrator<'u> {
    users: &'u Users,
    rules: &'u str,
}

impl Administrator<'_> {
    fn apply(&self) {
        let defaults = Defaults { table: table(), all_channels: false };
        let users = parse_users("test", &format!("user worker on nopass {}", self.rules), defaults);
        self.users.begin_with(users.expect("valid rules"), b"");
    }
}

impl Observer for Administrator<'_> {
    fn ran(&self, _inner: &Inner<'_>) {
        self.apply();
    }
}

#[test]
fn a_transaction_or_script_keeps_the_rules_with_which_it_began() {
    let script = "redis.call('rpush', KEYS[2], redis.call('lpop', KEYS[1])) redis.call('sort', KEYS[2], 'by', 'w*')";
    let eval: &[&[&str]] = &[&["eval", script, "2", "from", "to"]];
    let exec: &[&[&str]] =
        &[&["multi"], &["lpop", "from"], &["rpush", "to", "1"], &["sort", "to", "by", "w*"], &["exec"]];
    for commands in [eval, exec] {
        for rules in ["~* &* +@all", "~* +@all -keys"] {
            let (mut node, mut session) = (Node::new(), Node::connect(1));
            node.line(&mut session, "rpush from 1");
            Administrator { users: node.host.users(), rules }.apply();
            session.user = node.host.users().find(b"worker").expect("it was created");
            let (last, earlier) = commands.split_last().expect("there are commands");
            for command in earlier {
                node.call(&mut session, command);
            }

            let Node { keyspace, journal, host, .. } = &node;
            let observer = &Administrator { users: host.users(), rules: "~to +@read" };
            let engine = Engine { table: table(), keyspace, journal, host, observer };
            let (mut queue, mut out) = (ArgsQueue::default(), Vec::new());
            queue.push(last.iter().map(|word| word.as_bytes()));
            let resolved = resolve(table(), &queue.args(0)).expect("a command");
            let ran =
                run(engine, resolved, &mut session, queue.args(0), &node.moment(), &mut out, &mut Scratch::default());
            let reply = String::from_utf8(out).expect("text");
            assert!(
                matches!(ran, Ran::Done { .. }) && !reply.contains("-ERR") && !reply.contains("-NOPERM"),
                "{reply}"
            );
            assert_eq!(node.line(&mut session, "llen to").reply, b":1\r\n");
            assert!(node.line(&mut session, "rpush to 2").reply.starts_with(b"-NOPERM"));
        }
    }
}
