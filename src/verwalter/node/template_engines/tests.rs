//! Table-driven tests of the Trimmer template language.

use serde_json::json;

use super::*;

fn variables() -> TrimmerVariables {
    let json = json!({
        "a": 1, "s": "txt", "d": {"k1": "v1", "k2": "v2"}, "l": [1, 2, 3], "n": null, "z": 0, "e": "", "t": true,
        "daemons": {"web": {"image": "shop.v1", "instances": 2}, "cron": {"image": "cron.v2"}},
        "q": "<a & 'b'>", "x": "xtxty", "big": 18_446_744_073_709_551_615u64,
    });
    let serde_json::Value::Object(map) = json else {
        panic!()
    };
    TrimmerVariables::new(&map)
}

fn render(text: &str) -> Result<String, String> {
    let template = TrimmerTemplate::parse("t.trm", text).map_err(|e| e.to_string())?;
    template.render(&variables()).map_err(|e| e.to_string())
}

/// Asserts that each template renders to the expected output.
fn assert_renders(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(render(text).as_deref(), Ok(*expected), "{text:?}");
    }
}

/// Asserts that each template fails. A case consists of the template, the `line:column` of the error, and
/// part of the message.
fn assert_errors(cases: &[(&str, &str, &str)]) {
    for (text, position, expected) in cases {
        let error = render(text).expect_err(text);
        assert!(
            error.starts_with(&format!("t.trm:{position}: Error: ")),
            "{text:?}: {error}"
        );
        assert!(error.contains(expected), "{text:?}: {error}");
    }
}

#[test]
fn evaluates_expressions() {
    assert_renders(&[
        ("{{ 7/2 }} {{ 6/2 }} {{ a/0 }} {{ 7 % 0 }}", "3.5 3 inf NaN"),
        (
            "{{ 2+3*4 }} {{ 0.1 + 0.2 }} {{ 0-1 }} {{ 7-2-1 }}",
            "14 0.30000000000000004 -1 4",
        ),
        (
            "{{ (2+3)*4 }} {{ 17 % 5 }} {{ big }} {{ 1.0 }}",
            "20 2 18446744073709551615 1",
        ),
        ("{{ \"a\\nb\" }}", "a\nb"),
        ("{{ 'say \"x\"' }}", "say \"x\""),
        (
            "{{ a == 1.0 }} {{ 1 < 2 < 3 }} {{ 1 < 3 < 2 }} {{ s != \"x\" }}",
            "true true false true",
        ),
        (
            "{{ z or \"x\" }}{{ n or \"x\" }}{{ d.zz or \"x\" }}{{ d.zz.yy or \"x\" }}{{ e or \"x\" }}",
            "xxxxx",
        ),
        (
            "{{ a and s }} {{ z and s }} {{ not z }} {{ t }}",
            "txt 0 true true",
        ),
        (
            "{{ l[9] }}{{ l[0] }}{{ d[\"k2\"] }}{{ d.k1 }}{{ n }}{{ [5, 6,][1] }}{{ {\"k\": 7}.k }}",
            "1v2v167",
        ),
        ("{{\n  d\n  .k1\n}}", "v1"),
        ("{{a-1}}", "0"),
    ]);
}

#[test]
fn rejects_invalid_expressions() {
    assert_errors(&[
        ("{{ -1 }}", "1:4", "0-1"),
        ("{{ 1e3 }}", "1:4", "invalid number"),
        ("{{ 1_000 }}", "1:4", "invalid number"),
        ("{{ 0x10 }}", "1:4", "invalid number"),
        ("{{ \"\\\"\" }}", "1:5", "quotes cannot be escaped"),
        ("{{ \"a }}", "1:4", "closing quote"),
        ("{{ \"1\" == 1 }}", "1:8", "cannot compare a string with a number"),
        ("{{ t == 1 }}", "1:6", "a boolean"),
        ("{{ n == n }}", "1:6", "null"),
        ("{{ l == l }}", "1:6", "a list"),
        (
            "{{ not a == 1 }}",
            "1:10",
            "cannot compare a boolean with a number",
        ),
        ("{{ zz }}", "1:4", "undefined variable \"zz\""),
        ("{{ daemon }}", "1:4", "did you mean \"daemons\"?"),
        ("{{ zz or \"x\" }}", "1:4", "undefined variable"),
        ("## if zz\n## endif", "1:7", "undefined variable"),
        ("{{ s.x }}", "1:5", "a string has no attribute \"x\""),
        ("{{ a.b }}", "1:5", "a number has no attribute"),
        ("{{ l[\"0\"] }}", "1:5", "a list has no attribute \"0\""),
        ("ä\n {{ l }}", "2:2", "cannot print a list"),
        ("{{ d }}", "1:1", "cannot print an object"),
        ("{{ s + s }}", "1:6", "numbers"),
        ("{{ x.in }}", "1:6", "x[\"name\"]"),
        ("{{ a", "1:5", "the end of the template"),
        ("{{ a b }}", "1:6", "expected \"}}\", found \"b\""),
        ("{{ (a }}", "1:7", "expected \")\""),
        ("{{ }}", "1:4", "expected a value"),
        ("{{ a | nope }}", "1:8", "neither a validator nor a filter"),
    ]);
}

#[test]
fn renders_blocks_and_rejects_malformed_statements() {
    assert_renders(&[
        ("## if z\nA\n## elif a\nB\n## else\nC\n## endif\n", "B\n"),
        (
            "## for x in l\n## skip if x == 1\n## skip if x == 3\n{{ x }}\n## endfor\n",
            "2\n",
        ),
        ("## for k, v in d\n{{ k }}={{ v }}\n## endfor", "k1=v1\nk2=v2\n"),
        (
            "## for x in n\nA\n## endfor\n## for x in d.zz\nB\n## endfor\nC",
            "C",
        ),
        (
            "## let x = 5\n## if a\n## let x = 6\n{{ x }}\n## endif\n{{ x }}",
            "6\n5",
        ),
        ("  ## if a # why\n  A # b\n  ## endif", "  A # b\n"),
        ("## for x in [\n  1,\n  2]\n{{ x }}\n## endfor", "1\n2\n"),
        ("A  ### why\n   ### gone\nB {# of\nno use #}C\n", "A\nB C\n"),
        ("f(  ##\n  x,  ##\n  y)\n", "f( x, y)\n"),
        (
            "[ ##\n## for x in l\n  {{ x }}, ##\n## endfor\n]\n",
            "[ 1, 2, 3, ]\n",
        ),
        ("a # b {x} {{ \"##\" }}", "a # b {x} ##"),
        ("", ""),
    ]);
    assert_errors(&[
        ("## for x in d\n## endfor", "1:1", "two names"),
        ("## for k, v in l\n## endfor", "1:1", "one name"),
        ("## for x in s\n## endfor", "1:1", "cannot loop over a string"),
        ("A\n  ## if a\nB", "2:1", "no \"## endif\""),
        ("## for x in l\n## endif", "2:4", "expected \"## endfor\""),
        ("## endif", "1:4", "no open block"),
        ("## else", "1:4", "no matching \"## if\""),
        ("## if a\n## else\n## elif a\n## endif", "3:4", "## else"),
        (
            "## for x in l\nA\n## skip if x\n## endfor",
            "3:4",
            "must directly follow",
        ),
        ("## while a", "1:4", "unknown statement"),
        ("## for in in l\n## endfor", "1:8", "cannot be a name"),
        ("## if a b\n## endif", "1:9", "end of the line"),
        ("##if a\n", "1:1", "followed by a space"),
        ("A ## if a\n", "1:3", "must start its line"),
        ("A {# b", "1:3", "no closing \"#}\""),
    ]);
}

#[test]
fn empty_lists_and_objects_are_interchangeable() {
    assert_renders(&[
        (
            "## for k, v in []\nA\n## endfor\n## for x in {}\nB\n## endfor\nC",
            "C",
        ),
        ("{{ [].x }}{{ []['x'].y or 1 }}", "1"),
    ]);
}

#[test]
fn applies_whitespace_control() {
    assert_renders(&[
        ("{{ a -}}  \n  {{ s }}", "1txt"),
        ("{{ a +}}{{ s }}", "1 txt"),
        ("x  {{+ a +}}  ", "x 1"),
        ("  {{+ a }}  ", "1  "),
        ("x \n {{- n }} y", "x y"),
        ("x {{ a +}}  {{- s }}", "x 1txt"),
        ("x {{ \"  \" -}} y", "x   y"),
        ("## syntax: oneline\n  a   b\n  {{ s }}\n\n c\n", "a b txt c"),
        (
            "## syntax: oneline\na{{ s }}\n## if a\n  {{ n }}\n## endif\nb",
            "atxt b",
        ),
    ]);
}

#[test]
fn indentation_of_blocks_is_removed() {
    assert_renders(&[
        (
            "## syntax: indent\n## for k, v in daemons\n    {{ k }}:\n      image: {{ v.image }}\n\n## endfor\n",
            "cron:\n  image: cron.v2\n\nweb:\n  image: shop.v1\n\n",
        ),
        (
            "## syntax: indent\na:\n  ## for x in l\n    - {{ x }}\n    ## if x == 2\n        two\n    ## endif\n  ## endfor\n",
            "a:\n  - 1\n  - 2\n  two\n  - 3\n",
        ),
        (
            "## syntax: indent\n  a:\n  ## if a\n  b\n  ## endif\n",
            "  a:\n  b\n",
        ),
    ]);
    assert_errors(&[
        (
            "## syntax: indent\n  ## if a\n b\n  ## endif\n",
            "3:2",
            "indented less",
        ),
        (
            "## syntax: indent\n  ## if a\n## if a\n## endif\n  ## endif\n",
            "3:1",
            "indented less",
        ),
    ]);
}

#[test]
fn validators_and_filters() {
    assert_renders(&[
        (
            "## validate default: [a-z]+  # a note\n## validate num: \\d+\n{{ s }}{{ a | num }}",
            "txt1",
        ),
        ("## validate default: (?:[a-z]+:)?[a-z]+\n{{ s }}", "txt"),
        (
            "## filter h: builtin.html_entities\n{{ q | h }}{{ \"/`\\t\" | h }}",
            "&lt;a &amp; &#x27;b&#x27;&gt;&#x2f;&#x60;\t",
        ),
        (
            "## filter default: builtin.quoted_shell_argument\n{{ q }}",
            "'<a & '\"'\"'b'\"'\"'>'",
        ),
    ]);
    assert_errors(&[
        (
            "## validate default: [a-z]+\n{{ a }}",
            "2:1",
            "\"1\" does not match \"[a-z]+\"",
        ),
        (
            "## validate default: [a-z]+\n{{ \"X\" }}",
            "2:1",
            "does not match",
        ),
        ("## validate default: a|txt|b\n{{ x }}", "2:1", "does not match"),
        ("## validate default: .+\n{{ s | default }}", "2:8", "remove it"),
        ("## validate x: )(\n", "1:1", "invalid regular expression"),
        (
            "## validate x: a\n## filter x: builtin.html_entities\n",
            "2:1",
            "defined twice",
        ),
        ("## filter x: builtin.nope\n", "1:1", "unknown filter"),
        ("## syntax: plain\n", "1:1", "unknown syntax \"plain\""),
        ("## syntax: indent\n## syntax: indent\n", "2:1", "twice"),
        ("\n## syntax: indent\n", "2:4", "at the top of the template"),
        ("### x\n## validate a: b\n", "2:4", "at the top of the template"),
        ("## syntax:\n", "1:1", "VALUE"),
    ]);
}

#[test]
fn errors_show_the_source_line() {
    let error = render("name: x\n  image: {{ d.k1 + }}\n").unwrap_err();
    assert_eq!(
        error,
        "t.trm:2:20: Error: expected a value, found \"}\"\n      image: {{ d.k1 + }}\n                       ^"
    );
}

#[test]
fn limits_nesting_depth_and_output_size() {
    let deep = |open: &str, close: &str, n| format!("{{{{ {}1{} }}}}", open.repeat(n), close.repeat(n));
    assert_errors(&[(
        &deep("(", ")", 100_000),
        "1:45",
        "brackets are nested deeper than 40",
    )]);
    assert!(render(&format!("{{{{ 1{} }}}}", "+1".repeat(50_000))).is_ok());
    assert!(render(&format!("{{{{ d{} }}}}", ".x".repeat(50_000))).is_ok());
    let nested = "## if a\n".repeat(100_000);
    assert!(
        render(&nested)
            .unwrap_err()
            .contains("blocks are nested deeper than 50")
    );
    let lets = format!("## let v = l\n{}", "## let v = [[[[v]]]]\n".repeat(5_000));
    assert!(render(&lets).unwrap_err().contains("300 levels"));
    let loops = format!(
        "## let v = [l,l,l,l,l,l,l,l,l,l]\n{}{}",
        "## for x in v\n".repeat(40),
        "## endfor\n".repeat(40)
    );
    assert!(render(&loops).unwrap_err().contains("exceeds the limit"));
}
