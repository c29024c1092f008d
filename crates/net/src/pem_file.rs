//! Repairs PEM files that were edited by hand: joined without a line end in between, with byte-order marks, in UTF-16,
//! or with outdated names for certificates.
//!
//! ```text
//! …==                                                          …==
//! -----END CERTIFICATE----------BEGIN CERTIFICATE-----   ─►    -----END CERTIFICATE-----
//! MIIB…                                                        -----BEGIN CERTIFICATE-----
//!                                                              MIIB…
//! ```
//! A parser finds a section only if its first line starts a line. Otherwise it silently misses a certificate of the
//! chain or a CA. Deliberately not here: the contents of a section. Deliberately left alone: lines with other
//! text in front of a section's mark, because that text comments it out.
//!
//! Source: RFC 7468; labels of OpenSSL's `pem.h`.

use config::text_file;
use memchr::memmem;

const BEGIN: &[u8] = b"-----BEGIN ";
const DASHES: &[u8] = b"-----";

/// Puts the first line of every section on a line of its own, and renames outdated labels.
pub fn normalize(contents: &[u8]) -> Vec<u8> {
    let decoded = text_file::is_utf16(contents).then(|| text_file::decode(contents).ok()).flatten();
    let contents = decoded.as_deref().map_or(contents, str::as_bytes);
    let (mut out, mut copied) = (Vec::with_capacity(contents.len()), 0);
    for at in memmem::find_iter(contents, BEGIN) {
        out.extend_from_slice(&contents[copied..at]);
        copied = at;
        let line = contents[..at].iter().rposition(|byte| b"\r\n".contains(byte)).map_or(0, |end| end + 1);
        let before = strip_bom(&contents[line..at]);
        if line < at && (before.is_empty() || before.ends_with(DASHES)) {
            out.push(b'\n');
        }
    }
    out.extend_from_slice(&contents[copied..]);
    renamed(&out, b" X509 CERTIFICATE-----", b" CERTIFICATE-----")
}

fn strip_bom(text: &[u8]) -> &[u8] {
    let text = text.trim_ascii();
    text.strip_suffix(text_file::MARK.as_bytes()).unwrap_or(text).trim_ascii()
}

fn renamed(text: &[u8], old: &[u8], new: &[u8]) -> Vec<u8> {
    let (mut out, mut copied) = (Vec::with_capacity(text.len()), 0);
    for at in memmem::find_iter(text, old) {
        out.extend_from_slice(&text[copied..at]);
        out.extend_from_slice(new);
        copied = at + old.len();
    }
    out.extend_from_slice(&text[copied..]);
    out
}

/// Counts the sections of `normalize` text that are labelled as certificates.
pub fn certificate_count(normalize: &[u8]) -> usize {
    let is_certificate = |line: &&[u8]| {
        let label = line.strip_prefix(BEGIN).map(<[u8]>::trim_ascii_end).and_then(|rest| rest.strip_suffix(DASHES));
        label.is_some_and(|label| label.ends_with(b"CERTIFICATE"))
    };
    normalize.split(|byte| b"\r\n".contains(byte)).filter(is_certificate).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";

    #[test]
    fn every_section_is_found_however_files_were_joined() {
        let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let cases: [(Vec<u8>, usize); 11] = [
            (ONE.into(), 1),
            (format!("{ONE}{ONE}{ONE}").into(), 3),
            (format!("\u{feff}{ONE}\n\u{feff}{ONE}").into(), 2),
            (format!("{ONE}\u{feff}{ONE}").into(), 2),
            (format!("{ONE}  {ONE}\t").replace('\n', "\r\n").into(), 2),
            (format!("{ONE}\r{ONE}").replace('\n', "\r").into(), 2),
            (format!("  {ONE}\n \n{ONE}").into(), 2),
            (utf16(format!("\u{feff}{ONE}{ONE}")), 2),
            (utf16(format!("{ONE}{ONE}")), 2),
            (format!("{ONE}\n# {ONE}\n").into(), 1),
            ([b"subject=K\xe4se\n", ONE.replace("CERT", "X509 CERT").as_bytes()].concat(), 1),
        ];
        for (contents, count) in cases {
            let text = normalize(&contents);
            assert_eq!(certificate_count(&text), count, "{}", String::from_utf8_lossy(&contents));
            let begins = text.split(|byte| b"\r\n".contains(byte)).filter(|line| line.starts_with(BEGIN)).count();
            assert_eq!(begins, count);
        }
    }
}
