//! The XML in S3 requests to minikeyvalue: part numbers in `CompleteMultipartUpload`, and keys in `Delete`.

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

/// Returns the texts of all elements with this local name, in order, or `None` if the document is malformed.
pub(super) fn texts_of(document: &str, name: &str) -> Option<Vec<String>> {
    let mut reader = Reader::from_str(document.trim_start_matches('\u{feff}'));
    let (mut texts, mut text, mut depth) = (Vec::new(), String::new(), 0_usize);
    loop {
        match reader.read_event().ok()? {
            Event::Start(_) => {
                depth += 1;
                text.clear();
            }
            Event::End(element) => {
                depth = depth.checked_sub(1)?;
                let text = std::mem::take(&mut text);
                if element.local_name().as_ref() == name {
                    texts.push(text);
                }
            }
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(reference) => match reference.resolve_char_ref().ok()? {
                Some(character) => text.push(character),
                None => text.push_str(resolve_xml_entity(&reference)?),
            },
            Event::Eof => return (depth == 0 && document.contains('<')).then_some(texts),
            _ => {}
        }
    }
}

/// Appends an element's text. Keys need not be UTF-8, which the library's `escape` requires.
pub(super) fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    for byte in text {
        match byte {
            b'&' => out.extend_from_slice(b"&amp;"),
            b'<' => out.extend_from_slice(b"&lt;"),
            b'>' => out.extend_from_slice(b"&gt;"),
            byte => out.push(*byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_found_by_name_and_a_broken_document_is_refused() {
        let document = "<?xml version=\"1.0\"?>\n<Delete xmlns=\"http://x/\"><Quiet/><Object>\n <Key>a&amp;b&#x2f;&#99;</Key>\n\
                        </Object><s:Object><s:Key></s:Key></s:Object></Delete>\n";
        assert_eq!(texts_of(document, "Key"), Some(vec!["a&b/c".to_owned(), String::new()]));
        assert_eq!(texts_of(document, "PartNumber"), Some(Vec::new()));
        for broken in
            ["", "text", "<a>", "<a></b>", "</a>", "<a><Key>&x;</Key></a>", "<a><Key>& </Key></a>", "<a", "<>"]
        {
            assert_eq!(texts_of(broken, "Key"), None, "{broken}");
        }
        let mut text = Vec::new();
        put_text(&mut text, b"a<b>&c");
        assert_eq!(text, b"a&lt;b&gt;&amp;c");
        assert_eq!(texts_of("<Key> a<!-- b --><![CDATA[<c>]]></Key>", "Key"), Some(vec![" a<c>".to_owned()]));
    }
}
