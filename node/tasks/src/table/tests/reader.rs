use lineside_wire::Datatype::{self, Bool, Bytes, Fp32, Fp64, Int64};
use proptest::prelude::*;

use crate::table::{
    cell::ColumnType,
    columns::{Columns, ROWS_MAX},
    document::{read, rejection},
    number::Decimal,
    records::Records,
};

fn model(names: &[&str], datatypes: &[Datatype]) -> Columns {
    let types = datatypes.iter().map(|&datatype| ColumnType { datatype, is_nullable: datatype == Fp32 });
    let names = (!names.is_empty()).then(|| names.iter().map(|name| (*name).to_owned()).collect());
    Columns { types: types.collect(), names }
}

/// As skl2onnx names the columns `Temp (°C)`, `count`, `shift` and `1st run`.
fn press() -> Columns {
    model(&["Temp___C_", "count", "shift", "_1st_run"], &[Fp32, Int64, Bytes, Bool])
}

/// The rows as `1.5 2 | 3 4`, or the error.
fn shown(bytes: &[u8], content_type: &str, columns: &Columns, decimal: Option<Decimal>) -> String {
    shown_by(1, bytes, content_type, columns, decimal)
}

fn shown_by(
    threads: usize,
    bytes: &[u8],
    content_type: &str,
    columns: &Columns,
    decimal: Option<Decimal>,
) -> String {
    let rows = read(bytes, content_type, columns, decimal, threads).map(|rows| {
        let rows =
            rows.all().rows().map(|row| Vec::from_iter((0..columns.len()).map(|at| row.text(at))).join(" "));
        rows.collect::<Vec<_>>().join(" | ")
    });
    rows.unwrap_or_else(|error| format!("error: {error}"))
}

/// Each expectation is the rows, or the beginning of an error.
#[track_caller]
fn check(columns: &Columns, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let got = shown(text.as_bytes(), "", columns, None);
        let is_right =
            if expected.starts_with("error") { got.starts_with(expected) } else { got == *expected };
        assert!(is_right, "{text:?} gave {got:?}, not {expected:?}");
    }
}

const HEADER: &str = "part,Temp (°C),count,shift,1st run";
const DATA: &str = "A1,1234.5,1200,früh,true\nA2,,-3,late,false\n";
const ROWS: &str = "1234.5 1200 früh 1 | NaN -3 late 0";

#[test]
fn csv_gives_the_same_rows_however_it_was_saved() {
    let clean = format!("{HEADER}\n{DATA}");
    let german = clean.replace(',', ";").replace('.', ",");
    let texts = [
        clean.clone(),
        german.clone(),
        clean.replace(',', "\t"),
        clean.replace(',', " , ").replace(" früh ", "früh").replace(" late ", "late"),
        clean.replace('\n', ",\n"),
        clean.replace("count", " \"count\"").replace("1200", " \"1200\"").replace("A1", "\"A1\" "),
        clean.replace("-3", "\u{2212}3.0").replace("1234.5", "1.2345E+03"),
        clean.replace("true", "WAHR").replace("false", "FALSE").replace(",,", ",#N/A,"),
        clean.replace("1234.5", "\"1,234.5\"").replace("A2", "\n  \n\"A\n\"\"2\""),
        german.replace("1234,5", "1.234,5"),
        german.replace("1234,5", "1\u{a0}234,5").replace("1200", "1'200"),
        format!("sep=;\n{german};;;;\n;;;;\n"),
        format!("Press report,,,,\n,,,,\nRows,2\n{clean}"),
        format!("{}\n{DATA}", HEADER.to_uppercase()),
        "1st run,shift,count,Temp___C_\n1,früh,1200,1234.5\n0,late,-3,n/a".to_owned(),
        "1234.5,1200,früh,1\n,-3,late,0".to_owned(),
    ];
    for text in &texts {
        for (variant, bytes) in lineside_disk::text::variants(text) {
            assert_eq!(shown(&bytes, "", &press(), None), ROWS, "{variant}: {text}");
        }
    }
}

#[test]
fn an_empty_row_keeps_its_place_unless_it_is_at_the_end() {
    check(
        &model(&["a", "b"], &[Fp32; 2]),
        &[
            ("a;b\n;\n1;2\n;\n3;4\n;\n;\n", "NaN NaN | 1 2 | NaN NaN | 3 4"),
            ("a,b\n1,2\n\n3,4\n\n", "1 2 | 3 4"),
            (",\n1,2", "NaN NaN | 1 2"),
            (",\na,b\n1,2", "1 2"),
        ],
    );
    check(&model(&["a"], &[Fp32]), &[("a\n1\n\n\"\"\n2\n\n", "1 | NaN | NaN | 2")]);
    check(&model(&[], &[Int64]), &[("1\n\n2", "error: line 2, column 1: the value is missing")]);
}

#[test]
fn a_code_page_is_read_only_where_it_is_declared() {
    let file = |shift: &[u8]| [b"Temp (\xb0C);count;shift;1st run\r\n1,5;2;", shift, b";1\r\n"].concat();
    let undeclared = shown(&file(b"fr\xfch"), "text/csv", &press(), None);
    assert!(undeclared.starts_with("error: the table is not UTF-8: line 1"), "{undeclared}");
    assert!(undeclared.ends_with("charset=NAME"), "{undeclared}");
    for (charset, shift) in [("windows-1252", "cœur"), ("windows-1250", "cśur"), ("\"windows-1251\"", "cњur")]
    {
        let content_type = format!("text/csv; header=present; charset={charset}");
        assert_eq!(shown(&file(b"c\x9cur"), &content_type, &press(), None), format!("1.5 2 {shift} 1"));
    }
}

#[test]
fn a_faulty_row_is_rejected_with_line_and_column() {
    for (row, expected) in [
        ("A3,12 mm,1,x,1", "line 4, column \"Temp___C_\": \"12 mm\" is not a number"),
        ("A3,#DIV/0!,1,x,1", "line 4, column \"Temp___C_\": \"#DIV/0!\" is a spreadsheet error"),
        ("A3,inf,1,x,1", "line 4, column \"Temp___C_\": \"inf\" is not a number"),
        ("A3,1e39,1,x,1", "line 4, column \"Temp___C_\": the model takes a finite FP32"),
        ("A3,1,1.5,x,1", "line 4, column \"count\": the model takes a whole number"),
        ("A3,1,,x,1", "line 4, column \"count\": the value is missing"),
        ("A3,1,1,,1", "line 4, column \"shift\": the value is missing"),
        ("A3,1,1,x,2", "line 4, column \"_1st_run\": the model takes true, false"),
        ("A3,1,5,1,x,", "line 4 has 6 cells instead of 5"),
        ("A3,1,1", "line 4 has only 3 of 5 cells"),
        ("\"A3,1,1,x,1\nA4,1,1,x,1", "line 4, column 1: the quote is never closed"),
        ("\"A3,1,1,x,1\n\"A4\",1,1,x,1", "line 4, column 1: the quote is never closed"),
        ("A3,1,1,x,\"1", "line 4, column 5: the quote is never closed"),
        ("\nA3,\"1\"5,1,x,1", "line 5, column 2: the quote is never closed"),
        ("Gesamtergebnis,1,1,x,1", "line 4 begins with \"Gesamtergebnis\""),
        ("合計,1,1,x,1", "line 4 begins with \"合計\""),
        ("ИТОГО:,1,1,x,1", "line 4 begins with \"ИТОГО:\""),
        ("Average,1,1,x,1", "line 4 begins with \"Average\""),
        ("Total,1,1,x,1", "line 4 begins with \"Total\""),
    ] {
        check(&press(), &[(&format!("{HEADER}\r\n{DATA}{row}"), &format!("error: {expected}"))]);
    }
}

#[test]
fn a_header_must_name_each_column_once() {
    check(
        &model(&["a", "b_c"], &[Fp32; 2]),
        &[
            ("Report\nid;a\n1;2", "error: line 2 lacks the column \"b_c\"; it has \"id\", \"a\""),
            ("x,y\n1,2", "error: line 1 lacks the column \"a\", \"b_c\""),
            ("a,b c,b-c\n1,2,3", "error: line 1 is ambiguous about the column \"b_c\""),
            ("a,a,b_c\n1,2,3", "error: line 1 is ambiguous about the column \"a\""),
            ("A,a,b c,b_c\n1,2,3,4", "2 4"),
            ("a,b_c\n", "error: the table has no rows"),
            (" \n", "error: the table is empty"),
        ],
    );
}

#[test]
fn without_names_only_the_exact_number_of_columns_is_read() {
    check(
        &model(&[], &[Fp32; 3]),
        &[
            ("1,2,3\n4,,6", "1 2 3 | 4 NaN 6"),
            ("1,5;2,5;3", "1.5 2.5 3"),
            ("Report,,\nx,y,z\n1,2,3", "error: line 2 is a header, but"),
            ("id,x,y,z\n7,1,2,3", "error: line 1 has 4 columns, but the model takes 3 by position"),
            (",x,y,z\n0,1,2,3", "error: line 1 has 4 columns"),
            ("1,oops,3\n4,5,6", "error: line 1, column 2: \"oops\" is not a number"),
            ("0,1,2\n4,5,6", "error: line 1 may be a header"),
            ("[[1,2,3],[4,null,6]]", "1 2 3 | 4 NaN 6"),
            ("[1,2]", "error: row 1 has 2 columns"),
            (r#"{"x":1,"y":2,"z":3}"#, "error: row 1 has named values"),
        ],
    );
    check(
        &model(&[], &[Fp32]),
        &[
            ("x\n1.5", "error: line 1 is a header"),
            ("1,5", "error: line 1 has 2 columns"),
            (r#"{"x":1}"#, "1"),
        ],
    );
    check(&model(&[], &[Bytes]), &[("note\nloud", "error: line 1 may be a header or data")]);
    check(&model(&["400", "410"], &[Fp32; 2]), &[("400,420\n1,2", "error: line 1 lacks the column \"410\"")]);
    check(&model(&["x"], &[Fp32]), &[("x\n1,5", "1.5"), ("id,x\n1,5", "5")]);
}

#[test]
fn a_separator_before_three_digits_needs_evidence() {
    let columns = model(&["a", "b"], &[Fp32; 2]);
    let ambiguous = "error: line 2, column \"a\": ";
    check(
        &columns,
        &[
            ("a,b\n1.234,2", "1.234 2"),
            ("a;b\n1,234;0,5", "1.234 0.5"),
            ("a;b\n0,234;1234,567", "0.234 1234.567"),
            ("a;b\n1.234;1\n2,5;1", "1234 1 | 2.5 1"),
            ("a,b\n\"1,234\",1\n\"1,000,000\",1", "1234 1 | 1000000 1"),
            ("a;b\n1,234;2", ambiguous),
            ("a;b\n1.234;2", ambiguous),
            ("a;b\n1.234;2,5", ambiguous),
            ("a,b\n\"1,234\",2.5", ambiguous),
            ("a;b\n1.234;1\n2,5;1\n2.5;1", ambiguous),
            ("a;b\n01.02.2024;1", ambiguous),
        ],
    );
    let with = |decimal, text: &str| shown(text.as_bytes(), "", &columns, Some(decimal));
    assert_eq!(with(Decimal::Comma, "a;b\n1.234;1,234"), "1234 1.234");
    assert_eq!(with(Decimal::Point, "a;b\n1.234;1,234"), "1.234 1234");
    assert!(with(Decimal::Point, "a;b\n1,5;1").contains("does not have the decimal separator '.'"));
}

#[test]
fn json_is_read_in_each_of_its_forms() {
    let first = r#"{"id":{"x":1},"Temp (°C)":1234.5,"count":1200.0,"shift":"fr\u00fch","1st run":true}"#;
    let second = r#"{"1st run":0, "shift":"late", "count":"-3", "Temp (°C)": null }"#;
    check(
        &press(),
        &[
            (&format!(" [{first}, {second}]"), ROWS),
            (&format!(r#"{{"rows": [{first}, [null, -3, "late", false]]}}"#), ROWS),
            (first, "1234.5 1200 früh 1"),
            (r#"[1, 9007199254740993, 7, 1]"#, "1 9007199254740993 7 1"),
            (&format!(r#"[{first}, {{"count":1}}]"#), "error: row 2 lacks the column \"Temp___C_\""),
            (r#"[["1,234", 1, "x", 1]]"#, "error: row 1, column \"Temp___C_\": \"1,234\" is not a number"),
            (r#"[[[1], 1, "x", 1]]"#, "error: row 1, column \"Temp___C_\": an array"),
            (r#"{"columns":[],"rows":[]}"#, "error: the key \"columns\" beside"),
            (r#"{"rows":[[1,1,"x",1]],"columns":[]}"#, "error: the key \"columns\" beside"),
            (r#"{"rows":[1,1,"x",1]}"#, "1 1 x 1"),
            (r#"{"rows":[]}"#, "error: the table has no rows"),
            (r#"[[1,1,"x",1],7]"#, "error: row 2 is \"7\": send an object"),
            (r#"[[1,1,"x",1]]]"#, "error: the table is not valid JSON"),
            (r#"{"rows":[[1,1,"x",1]]"#, "error: the table is not valid JSON"),
            ("[[NaN]]", "error: the table is not valid JSON"),
            ("[]", "error: the table has no rows"),
        ],
    );
    assert_eq!(shown(b"[mm]\n1", "text/csv", &model(&["[mm]"], &[Fp32]), None), "1");
}

#[test]
fn other_files_are_named() {
    assert!(rejection(b"PK\x03\x04\x14\0").unwrap().contains(".xlsx"));
    assert!(rejection(b"\x89PNG\r\n\x1a\n").unwrap().contains("an image"));
    assert_eq!(rejection(b"BMI,a,b\n1,2,x"), None);
}

#[test]
fn rows_are_limited() {
    let columns = model(&[], &[Fp32]);
    assert_eq!(read("1\n".repeat(ROWS_MAX).as_bytes(), "", &columns, None, 3).unwrap().len(), ROWS_MAX);
    assert!(rejection(",".repeat(5 << 20).as_bytes()).unwrap().contains("more than 65536 columns"));
    for text in ["1\n".repeat(ROWS_MAX + 1), format!("[{}[1]]", "[1],".repeat(ROWS_MAX))] {
        assert!(shown_by(3, text.as_bytes(), "", &columns, None).contains("more than 100000 rows"));
    }
}

/// `thousandths / 1000` as a spreadsheet shows it.
fn formatted(thousandths: i64, decimal: char, group: &str, keeps_zeros: bool) -> String {
    let digits = (thousandths.abs() / 1000).to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    let fraction = format!("{decimal}{:03}", thousandths.abs() % 1000);
    let fraction =
        if keeps_zeros { &fraction } else { fraction.trim_end_matches('0').trim_end_matches(decimal) };
    format!("{}{}{fraction}", if thousandths < 0 { "-" } else { "" }, groups.join(group))
}

fn written(rows: &[Vec<String>], delimiter: u8, style: csv::QuoteStyle) -> Vec<u8> {
    let mut writer =
        csv::WriterBuilder::new().delimiter(delimiter).quote_style(style).from_writer(Vec::new());
    rows.iter().for_each(|row| writer.write_record(row).unwrap());
    writer.into_inner().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn records_are_what_another_library_wrote(
        rows in prop::collection::vec(prop::collection::vec("[aü\",;\t\n ]{0,3}[aü\",;][aü\",;\t\n ]{0,3}", 3), 1..5),
        delimiter in prop::sample::select(b",;\t".to_vec()),
        style in prop::sample::select(vec![csv::QuoteStyle::Always, csv::QuoteStyle::Necessary]),
    ) {
        let text = String::from_utf8(written(&rows, delimiter, style)).unwrap();
        let records: Vec<_> = Records::new(&text, 1, delimiter).read().map(|record| record.unwrap().cells).collect();
        prop_assert_eq!(records, rows);
    }

    #[test]
    fn a_lost_closing_quote_never_loses_a_row(
        rows in prop::collection::vec(prop::collection::vec("[aü][aü ]{0,3}", 3), 1..5),
        which: prop::sample::Index,
    ) {
        let mut text = String::from_utf8(written(&rows, b',', csv::QuoteStyle::Always)).unwrap();
        let closing: Vec<_> = text.match_indices('"').skip(1).step_by(2).map(|(at, _)| at).collect();
        text.remove(*which.get(&closing));
        prop_assert!(Records::new(&text, 1, b',').read().any(|record| record.is_err()), "{text}");
    }

    #[test]
    fn numbers_of_any_locale_are_read_right_or_called_ambiguous(
        numbers in prop::collection::vec((-9999_i64..9999, prop::sample::select(vec![1, 100, 1000, 100_000])), 2..7),
        (delimiter, decimal, group) in prop::sample::select(vec![
            (b',', '.', ""), (b',', '.', ","), (b'\t', '.', ","), (b';', '.', "'"), (b',', ',', ""),
            (b';', ',', ""), (b';', ',', "."), (b'\t', ',', "\u{a0}"),
        ]),
        keeps_zeros: bool,
    ) {
        let numbers: Vec<i64> = numbers.iter().take(numbers.len() / 2 * 2).map(|(a, b)| a * b).collect();
        let cells = |pair: &[i64]| pair.iter().map(|it| formatted(*it, decimal, group, keeps_zeros)).collect();
        let rows: Vec<Vec<String>> = numbers.chunks(2).map(cells).collect();
        let file = written(&rows, delimiter, csv::QuoteStyle::Necessary);
        let expected: Vec<_> = numbers.iter().map(|it| (*it as f64 / 1000.0).to_string()).collect();
        let values = |decimal| {
            let rows = read(&file, "", &model(&[], &[Fp64; 2]), decimal, 1).map_err(|error| error.to_string())?;
            Ok::<Vec<_>, String>(rows.all().rows().flat_map(|row| [0, 1].map(|at| row.text(at).into_owned())).collect())
        };
        match values(None) {
            Ok(values) => prop_assert_eq!(&values, &expected),
            Err(error) => prop_assert!(error.contains("is ambiguous"), "{error}"),
        }
        prop_assert_eq!(values(Some(if decimal == '.' { Decimal::Point } else { Decimal::Comma })), Ok(expected));
    }

    /// A piece has 64 bytes in tests.
    #[test]
    fn threads_change_neither_rows_nor_errors(
        rows in prop::collection::vec(prop_oneof![
            60 => "[1-9],5;[a-z]{1,9}",
            8 => "[1-9][.,][0-9]{3};\"[a-z\n;]{0,20}x\"",
            8 => "|;|\u{feff}1;x|1;a\"b",
            1 => "x;y|1|1;2;3|1;\"a|1\\.5;x",
        ], 0..60),
        records in prop::collection::vec(prop_oneof![40 => r#"\{"a":[1-9],"b":"x"\}|\[2,"y"\]"#, 8 => r#"\{"b":"\},\[1,2\],","c":\[\[1\],\[1,2\],\[3,4\]\],"a":2\}"#, 1 => r#"\{"b":1\}|\["x",1\]|\[1,2"#], 0..40),
        threads in 2_usize..9,
    ) {
        let types = [Fp32, Bytes].map(|datatype| ColumnType { datatype, is_nullable: true }).into();
        let columns = Columns { types, names: Some(vec!["a".to_owned(), "b".to_owned()]) };
        for text in [format!("a;b\n{}", rows.join("\n")), format!(r#"{{"rows":[{}]}}"#, records.join(","))] {
            let by = |threads| shown_by(threads, text.as_bytes(), "", &columns, None);
            prop_assert_eq!(by(threads), by(1));
        }
    }

    #[test]
    fn no_input_panics(text in "(sep=.\n|a[,;]b\n|\\[|\\{\"rows\":)?[ab01ü\u{feff},;.e\"\n\r\t \\[\\]{}:-]{0,40}", bytes: Vec<u8>) {
        drop((rejection(text.as_bytes()), rejection(&bytes)));
    }
}
