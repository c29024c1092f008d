//! Any bytes are a bucket policy or are refused, and a policy decides about any request.
//!
//! The input is the policy, then a user, an S3 operation and the arguments of BLOB, all separated by zero bytes.
//!
//! The source files are included directly, because their crate would take minutes to compile.
#![no_main]
#![allow(dead_code, reason = "the included files have more than this target needs")]

use libfuzzer_sys::fuzz_target;

#[path = "../../crates/commands/src/blobs"]
mod blobs {
    mod document;

    pub mod policy {
        mod actions;
        mod condition;
        mod decision;
        mod pattern;
        mod statement;

        use condition::Peer;
        use decision::{Decision, Policy, Principal};

        pub fn check(text: &[u8], user: &[u8], operation: &str, args: &[&[u8]]) {
            _ = Policy::parse_for_users(text);
            let Ok(policy) = Policy::parse(text) else { return };
            for statement in &policy.statements {
                _ = statement.ensure_about(args.get(2).copied().unwrap_or_default());
            }
            let decide = |name, is_manager, is_successor, args: &[&[u8]], operation| {
                policy.decide(Principal { name, is_manager, is_successor, peer: Peer::default() }, args, operation)
            };
            if decide(None, false, false, args, operation) == Decision::Allow {
                assert!(policy.is_public(), "only a public policy admits anonymous requests");
            }
            if decide(Some(user), false, true, args, operation) == Decision::Allow {
                assert!(policy.is_public(), "a new user does not inherit from a deleted one");
                assert_eq!(decide(Some(user), false, false, args, operation), Decision::Allow);
            }
            let replace: [&[u8]; 4] = [b"BLOB", b"SETCONFIG", args.get(2).copied().unwrap_or_default(), b"POLICY"];
            assert_ne!(decide(Some(user), false, false, &replace, ""), Decision::Allow, "no policy grants this");
            assert_ne!(decide(Some(user), true, false, &replace, ""), Decision::Deny, "the owner can repair it");
        }
    }
}

fuzz_target!(|input: &[u8]| {
    let mut parts = input.split(|byte| *byte == 0);
    let [text, user, operation] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let args: Vec<&[u8]> = [&b"BLOB"[..]].into_iter().chain(parts).collect();
    blobs::policy::check(text, user, &String::from_utf8_lossy(operation), &args);
});
