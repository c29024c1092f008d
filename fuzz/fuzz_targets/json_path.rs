//! A JSON path and a document, separated by a zero byte: nothing panics, and removing the selected values leaves stored text.
#![no_main]

use json::{Document, Edits, Path, apply, normalize, outermost};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let Ok(path) = Path::parse(parts.next().unwrap_or_default()) else { return };
    let Ok(valid) = normalize(parts.next().unwrap_or(br#"{"a":[1,{"a":"b"},null],"b":2.5}"#)) else { return };
    let document = Document::new(&valid.text);
    let Ok(nodes) = path.select(&document) else { return };
    let mut edits = Edits::new(&document);
    edits.remove(outermost(nodes).into_iter().filter(|node| !node.is_root()));
    let changed = apply(&valid.text, &edits.finish().expect("it has shrunk"));
    assert_eq!(normalize(&changed).expect("it stays valid").text, changed);
});
