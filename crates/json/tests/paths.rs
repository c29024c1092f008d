//! What paths select, and that no path or text breaks a document.

use json::{Document, Edits, Error, Layout, Path, apply, normalize, outermost};

const SHOP: &str =
    r#"{"max":9,"a-b":[0,1,2,3],"books":[{"n":"Ada","p":8.0,"t":["x"]},{"n":"B\"]","p":12}],"o":{"n":null}}"#;
const CASES: &[(&str, &str)] = &[
    ("max", "9"),
    (".books.[1]['n']", r#""B\"]""#),
    (r#"$["\u006dax"]"#, "9"),
    ("$.a-b[-1,0,9]", "3 0"),
    ("$.a-b[1:-1]", "1 2"),
    ("$.a-b[::-2]", "3 1"),
    ("$.a-b[::0]", ""),
    ("$..n", r#""Ada" "B\"]" null"#),
    ("$.o.*", "null"),
    ("$.books[?(@.p < $.max && @.t)].p", "8.0"),
    ("$.books[?@.p == 8 || !@.t].p", "8.0 12"),
    (r#"$.books[?@.n =~ "(?i)^a"].p"#, "8.0"),
    (r#"$.books[?(@.t[*] == "x")].p"#, "8.0"),
    (r#"$.books[?(@.t[*] != "x")].p"#, "12"),
    ("$.a-b[?(@ > $.a-b[1:])]", "2 3"),
    ("$.books[?match(@.n, 'A.')].p", ""),
    ("$.books[?length(@.n) > count(@.*)].p", "12"),
];

fn selected(text: &str, path: &str) -> Result<String, Error> {
    let document = Document::new(text.as_bytes());
    let nodes = Path::parse(path.as_bytes())?.select(&document)?;
    Ok(nodes.iter().map(|node| String::from_utf8_lossy(node.text())).collect::<Vec<_>>().join(" "))
}

#[test]
fn paths_select_their_values() {
    for (path, values) in CASES {
        assert_eq!(selected(SHOP, path).as_deref(), Ok(*values), "{path}");
    }
}

#[test]
fn unbounded_work_is_refused() {
    let deep = format!("{}\"{}\"{}", "[".repeat(100), "a".repeat(100_000), "]".repeat(100));
    let nested = format!("{}{}", "..[?@".repeat(20), "]".repeat(20));
    for path in ["..*".repeat(20), "[0,0]".repeat(60), nested] {
        assert_eq!(selected(&deep, &format!("${path}")), Err(Error::TooCostly), "{path}");
    }
    let flat = &deep[99..deep.len() - 99];
    assert_eq!(selected(flat, "$[?@ =~ '(a?){9}b']").as_deref(), Ok(""));
    assert_eq!(selected(flat, "$[?@ =~ '(a?){999}b']"), Err(Error::TooCostly));
    assert!(matches!(selected("1", &format!("$[?{}", "(".repeat(50_000))), Err(Error::Path { .. })));
}

/// Inserts, replaces or removes a few bytes.
fn mutated(text: &str, random: &mut impl FnMut(usize) -> usize) -> Vec<u8> {
    const BYTES: &[u8] = b"$@.*[]{}()?!=<~&|,:'\"\\ -019eun\xc3\xa4\0";
    let mut bytes = text.as_bytes().to_vec();
    for _ in 0..random(4) {
        let at = random(bytes.len() + 1);
        bytes.splice(at..bytes.len().min(at + random(3)), (0..random(3)).map(|_| BYTES[random(BYTES.len())]));
    }
    bytes
}

#[test]
fn mutated_input_never_panics_and_changes_keep_the_stored_form() {
    let (mut state, mut changed_count) = (1u64, 0);
    let mut random = |count: usize| {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1);
        (state >> 33) as usize % count
    };
    let patch = normalize(br#"{"n":null,"q":[1]}"#).expect("valid");
    for (path, _) in CASES.iter().cycle().take(500_000) {
        let Ok(path) = Path::parse(&mutated(path, &mut random)) else { continue };
        let input = mutated(SHOP, &mut random);
        let (text, is_valid) = normalize(&input).map_or((input, false), |valid| (valid.text, true));
        let document = Document::new(&text);
        let (nodes, mut edits) = (outermost(path.select(&document).unwrap_or_default()), Edits::new(&document));
        if nodes.is_empty() {
            _ = edits.create(&path, &patch);
        } else if path.is_root() || random(2) == 0 {
            nodes.into_iter().try_for_each(|node| edits.merge(node, &patch)).expect("it is small");
        } else {
            edits.remove(nodes);
        }
        let changed = apply(&text, &edits.finish().expect("it is small"));
        let printed = Layout { indent: b"\t", newline: b"\n", space: b" " }.print(&changed).expect("it is small");
        if is_valid {
            assert_eq!(normalize(&printed).expect("it stays valid").text, changed);
            changed_count += usize::from(changed != text);
        }
    }
    assert!(10_000 < changed_count);
}
