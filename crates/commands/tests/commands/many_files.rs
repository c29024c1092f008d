//! A blob may have so many files that their list does not fit its record.

use crate::harness::Node;
use base::BlobFileId;
use engine::Host;
use engine::Session;
use engine::host::Upload;

const FILE_COUNT: u64 = 2_000;

#[test]
fn a_blob_of_many_files_is_named_read_and_removed() {
    let mut node = Node::new();
    let mut session = Session::new(1, node.host.users());
    let id = |number: u64| BlobFileId(u128::from(number).to_be_bytes());
    let upload = Upload { blob_files: (0..FILE_COUNT).map(|number| (id(number), 1)).collect(), crc64: 5 };
    node.host.offer(b"upload", upload);
    for (line, expected) in [
        ("blob create photos", "+OK"),
        ("blob commit photos film upload", "$21"),
        ("blob get photos film", "-TOOLARGE the blob has 2000 bytes"),
    ] {
        let reply = String::from_utf8_lossy(&node.line(&mut session, line).reply).into_owned();
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
    let opened = String::from_utf8_lossy(&node.line(&mut session, "blob open photos film").reply).into_owned();
    assert!((0..FILE_COUNT).all(|number| opened.contains(&id(number).to_string())));
    node.keyspace.take_blob_file_changes();
    assert_eq!(node.line(&mut session, "blob del photos film").reply, b":1\r\n");
    let dropped: usize =
        node.keyspace.take_blob_file_changes().iter().map(|(_, blob_files)| blob_files.dropped.len()).sum();
    assert_eq!(dropped as u64, FILE_COUNT);
}

/// What BLOB FILES replies: ids, and where the next page begins.
fn page(reply: &[u8]) -> (Vec<BlobFileId>, Option<Vec<u8>>) {
    let bulk = |reply: &[u8]| {
        let end = reply.iter().position(|byte| *byte == b'\r').expect("a line");
        let bytes: usize = String::from_utf8_lossy(&reply[1..end]).parse().expect("a length");
        (reply[end + 2..][..bytes].to_vec(), end + 2 + bytes + 2)
    };
    let reply = reply.strip_prefix(b"*2\r\n").expect("two elements");
    let (ids, used) = bulk(reply);
    let after = Some(&reply[used..]).filter(|after| *after != b"$-1\r\n").map(|after| bulk(after).0);
    (ids.as_chunks::<16>().0.iter().copied().map(BlobFileId).collect(), after)
}

#[test]
fn pages_of_files_end_soon_and_have_every_file_once() {
    const BLOB_COUNT: u64 = 40;
    const FILES_EACH: u64 = 300;
    for is_memory_short in [false, true] {
        let mut node = Node::new();
        let mut session = Session::new(1, node.host.users());
        node.line(&mut session, "blob create photos");
        let id = |number: u64| BlobFileId(u128::from(number).to_be_bytes());
        for blob in 0..BLOB_COUNT {
            let blob_files = (blob * FILES_EACH..(blob + 1) * FILES_EACH).map(|number| (id(number), 1)).collect();
            node.host.offer(b"upload", Upload { blob_files, crc64: 5 });
            node.line(&mut session, &format!("blob commit photos film{blob:02} upload"));
            node.line(&mut session, &format!("blob put photos film{blob:02}-note text"));
        }
        let (mut files, mut after, mut page_count) = (Vec::new(), Some(Vec::new()), 0);
        while let Some(from) = after {
            if is_memory_short {
                node.spill_all();
            }
            let reply = node.call(&mut session, &[&b"blob"[..], b"files", b"photos", &from]).reply;
            let (ids, next) = page(&reply);
            assert!(ids.len() as u64 <= if is_memory_short { FILES_EACH } else { 16 * FILES_EACH });
            files.extend(ids);
            (after, page_count) = (next, page_count + 1);
        }
        assert!(files == (0..BLOB_COUNT * FILES_EACH).map(id).collect::<Vec<_>>());
        assert!(page_count <= 2 * BLOB_COUNT, "{page_count} pages");
    }
}
