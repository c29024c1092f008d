//! What queries mean in each dialect, and how mistakes are reported.

use super::*;

fn parse(text: &str, dialect: u8) -> Result<String, String> {
    let schema = "i SCHEMA a TEXT b TEXT t TAG n NUMERIC g GEO v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
    let definition = Definition::parse(&schema.split(' ').map(str::as_bytes).collect::<Vec<_>>()).unwrap();
    let parameters: &[&[u8]] = &[b"p", b"5", b"vector", b"xy"];
    let options = Options { parameters, language: None, ..Options::new(&definition, dialect) };
    let query = Query::parse(text.as_bytes(), &definition, &options).map_err(|error| error.to_string())?;
    Ok(query.explain(&definition).split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn the_dialects_differ_in_precedence() {
    for (text, first, second) in [
        ("-x y", "NOT { INTERSECT { x y } }", "INTERSECT { NOT { x } y }"),
        ("@a:x y", "INTERSECT { @a:x @a:y }", "INTERSECT { @a:x y }"),
        ("@a:x|y", "UNION { @a:x @a:y }", "UNION { @a:x y }"),
        ("x | \"y\" z", "INTERSECT { UNION { x y } z }", "UNION { x INTERSECT { y z } }"),
        ("'x y'", "INTERSECT { x y }", "EXACT { x y }"),
    ] {
        assert_eq!([parse(text, 1), parse(text, 2)], [first, second].map(|text| Ok(text.to_owned())), "{text}");
    }
}

#[test]
fn these_mean_the_same_in_all_dialects() {
    for (text, expected) in [
        ("the", "<empty>"),
        ("covid-19 don't", "INTERSECT { covid 19 don t }"),
        ("x* *y *z* %%W%%", "INTERSECT { PREFIX{x} SUFFIX{y} INFIX{z} FUZZY{w} }"),
        ("@a:x | @b:y", "UNION { @a:x @b:y }"),
        ("@t:{ New  York | a\\|b | c-d* | $p }", "TAG:@t { new york a|b PREFIX{c-d} 5 }"),
        ("@n:[-$p +inf]", "NUMERIC {-5.000000 <= @n <= inf}"),
        ("(x y)=>{$slop: 1; $inorder: true; $weight: $p;}", "WEIGHT 5 { INTERSECT SLOP 1 INORDER { x y } }"),
        ("(@g:[1 2 3 km])=>[KNN $p @v $vector AS d]", "KNN 5 @v { GEO g:{1,2 --> 3000 m} }"),
    ] {
        for dialect in [1, 2] {
            assert_eq!(parse(text, dialect).as_deref(), Ok(expected), "{text} in dialect {dialect}");
        }
    }
}

#[test]
fn a_mistake_is_reported_with_its_position() {
    for (text, expected) in [
        ("x (y", "ERR Syntax error at offset 4 near the end"),
        ("x ]y z", "ERR Syntax error at offset 2 near ]y"),
        ("x @c:y", "ERR Unknown field at offset 3 near c"),
        ("@n:[1 x]", "ERR Syntax error: invalid value at offset 6 near x]"),
        ("@t:{}", "ERR Syntax error at offset 4 near }"),
        ("@t:[1 2]", "ERR Syntax error: the field has another type at offset 1 near t"),
        ("@g:[WITHIN $p]", "ERR WITHIN is not supported"),
        ("$q", "ERR No such parameter `q`"),
    ] {
        assert_eq!(parse(text, 2), Err(expected.to_owned()));
    }
}

#[test]
fn long_and_deep_queries_are_refused() {
    assert!(parse(&"(-".repeat(5000), 2).unwrap_err().contains("Too many levels"));
    for dialect in [1, 2] {
        assert!(parse(&"x ".repeat(20_000), dialect).unwrap_err().contains("at most 10000 words"));
    }
    assert!(parse(&format!("@t:{{{}x}}", "x|".repeat(20_000)), 2).is_ok());
}
