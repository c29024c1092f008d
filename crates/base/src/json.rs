//! Writes JSON strings directly into a buffer. JSON is parsed with `serde_json`.

/// Writes a string with its quotes.
pub fn put_string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    let bytes = text.as_bytes();
    let mut plain = 0;
    for (at, byte) in bytes.iter().enumerate() {
        if 0x20 <= *byte && !matches!(byte, b'"' | b'\\' | 0x7f) {
            continue;
        }
        out.extend_from_slice(&bytes[plain..at]);
        plain = at + 1;
        match byte {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            _ => {
                out.extend_from_slice(b"\\u00");
                crate::hex::encode_into(&[*byte], out);
            }
        }
    }
    out.extend_from_slice(&bytes[plain..]);
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_backslashes_and_control_characters_are_escaped() {
        for (text, json) in [
            ("", r#""""#),
            ("a\"b\\c\nd\te\rf\u{0}\u{1f}\u{7f}", r#""a\"b\\c\nd\te\rf\u0000\u001f\u007f""#),
            ("grüße €", r#""grüße €""#),
        ] {
            let mut out = Vec::new();
            put_string(&mut out, text);
            assert_eq!(out, json.as_bytes());
        }
    }
}
