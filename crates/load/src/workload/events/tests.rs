//! Tests of both formats and of times.

use std::io::Write as _;

use super::*;

fn format(key: Option<&str>, time_field: Option<&str>) -> InputFormat {
    InputFormat {
        key: key.map(Into::into),
        time_field: time_field.map(Into::into),
        ..InputFormat::default()
    }
}

fn parse_as(text: &str, format: &InputFormat) -> Result<Events, String> {
    Events::parse(text::decode_lossy(text.as_bytes()), format).map_err(|(why, _)| why)
}

fn parse(text: &str, key: Option<&str>) -> Result<Events, String> {
    parse_as(text, &format(key, None))
}

#[test]
fn lines_keep_their_bytes_keys_and_times() {
    let text = "{\"time_ms\":1000,\"k\":\"a\"}\r\n \n{\"time_ms\":3000,\"k\":2}\n{\"time_ms\":2000,\"k\":\"\"} ";
    let events = parse(text, Some("k")).unwrap();
    assert_eq!((events.len(), events.key_count()), (3, 3));
    assert_eq!(events.line(0), b"{\"time_ms\":1000,\"k\":\"a\"}");
    assert_eq!(
        events.line(1),
        b"{\"time_ms\":2000,\"k\":\"\"} ",
        "whitespace is preserved"
    );
    let names: Vec<_> = (0..3).map(|i| events.key_name(events.key(i))).collect();
    assert_eq!(names, ["a", "", "2"]);
    assert_eq!(events.offsets_ns(1.0), [0, 1_000_000_000, 2_000_000_000]);
    assert_eq!(events.offsets_ns(20_000.0), [0, 50_000, 100_000]);
    assert_eq!(
        events.notes(),
        [
            "blank lines skipped: 1",
            "the lines were sorted by time, starting with line 1"
        ]
    );
    assert_eq!(events.longest(), 24);
}

#[test]
fn a_file_without_times_is_untimed() {
    let events = parse("{\"a\":1}\n{}\n", None).unwrap();
    assert_eq!((events.key_count(), events.span_ns()), (0, 0));
}

#[test]
fn invalid_input_is_reported_with_its_line() {
    assert!(parse("", None).unwrap_err().contains("no lines"));
    assert_eq!(
        parse("time_ms,k\n,\n", None).unwrap_err(),
        r#"it has the header ["time_ms", "k"], but no rows below it"#
    );
    assert_eq!(parse("\n \n", None).unwrap_err(), "all its rows are empty");
    let error = parse("{}\nnot json\n", None).unwrap_err();
    assert!(error.starts_with("line 2 is not a JSON object"), "{error}");
    assert!(
        parse("# events\n{}\n", None)
            .unwrap_err()
            .starts_with("line 1")
    );
    assert!(parse("[1]\n", None).unwrap_err().starts_with("line 1"));
    assert!(
        parse("{\"a\":1}\n", Some("origin"))
            .unwrap_err()
            .contains("\"origin\"")
    );
    let refused = |text: &str, key| parse(text, key).unwrap_err();
    let error = refused("{\"time_ms\":1}\n{\"time_ms\":null}", None);
    assert!(error.starts_with("line 2 has no time_ms"), "{error}");
    let error = refused("{\"time_ms\":1}\r\n{}", None);
    assert!(error.starts_with("line 2 has no time_ms"), "{error}");
    for bad in ["-1", "true", "\"soon\""] {
        let error = refused(&format!("{{\"time_ms\":{bad}}}"), None);
        assert!(error.starts_with("time_ms of line 1 is not"), "{error}");
    }
    let error = refused("{}\n{\"cut\":", None);
    assert!(
        error.ends_with("EOF while parsing a value at column 7"),
        "{error}"
    );
    let huge = format!("{{}}\n{{\"a\":\"{}\"}}", "x".repeat(LINE_BYTES_MAX));
    assert!(refused(&huge, None).starts_with("line 2 has 52428"));
    let path = std::env::temp_dir().join(format!("pelton-replay-{}", std::process::id()));
    fs::write(&path, b"{}\n{}\n\xff\n").unwrap();
    let error = Events::read(&path, &format(None, None))
        .unwrap_err()
        .to_string();
    assert!(error.contains("line 3 is not UTF-8"), "{error}");
    fs::remove_file(&path).unwrap();
    let missing = Events::read(Path::new("/nonexistent/file"), &format(None, None))
        .unwrap_err()
        .to_string();
    assert!(
        missing.contains("/nonexistent/file") && !missing.contains('\n'),
        "{missing}"
    );
}

#[test]
fn tables_are_read_however_they_were_saved() {
    let plain = "time,city,fare\n1700000000,Oslo,1.5\n1700000002,\"Rome\",2.5\n";
    let semicolons = plain.replace(',', ";").replace('.', ",");
    for text in [
        plain.to_owned(),
        plain.replace(',', "\t"),
        plain
            .replace(',', " , ")
            .replace('"', "")
            .to_uppercase()
            .replace("OSLO", "Oslo")
            .replace("ROME", "Rome"),
        format!("\u{feff}{}", semicolons.replace('\n', "\r\n")),
        format!("sep=;\n{semicolons}"),
        format!("Fares, by city\n\n{plain}\n\n"),
        format!("Fares 2023;;\nExported;today;\n;;\n{semicolons};;\n"),
    ] {
        let events = parse_as(&text, &format(Some("city"), Some("time"))).expect(&text);
        let keys = [0, 1].map(|line| events.key_name(events.key(line)));
        assert_eq!(
            (events.len(), keys, events.span_ns()),
            (2, ["Oslo", "Rome"], 2_000_000_000),
            "{text}"
        );
        assert!(
            events.line(0).starts_with(b"1700000000") && events.line(1).ends_with(b"5"),
            "{text}"
        );
    }
    for (text, lines) in [
        (format!("Fares\n{semicolons}"), 2),
        ("1,a\n2,b\n3,\"c\nd\"".to_owned(), 3),
        ("1,,,\n2,b,,\n3,b,c,d\n4,b,c,d".to_owned(), 4),
        ("plain\nlines\n".to_owned(), 2),
    ] {
        assert_eq!(parse(&text, None).expect(&text).len(), lines, "{text}");
    }
    for (text, header, lines) in [
        ("alice,login\nbob,logout", 0, 2),
        ("country,2022\nPeru,5", 1, 1),
    ] {
        let format = InputFormat {
            header: Some(header),
            ..InputFormat::default()
        };
        assert_eq!(parse_as(text, &format).unwrap().len(), lines, "{text}");
    }
    assert_eq!(parse("1,a\n2,b\n", Some("2")).unwrap().key_name(1), "b");
    assert!(parse(plain, None).unwrap().notes()[1].contains(r#"--time-field to one of ["time"]"#));
}

#[test]
fn times_are_iso_8601_or_unix_times_in_any_unit() {
    for (first, second) in [
        ("2024-03-01T12:00:00Z", "2024-03-01T13:00:01.5+01:00"),
        ("2024-03-01 12:00:00", "2024-03-01 12:00:01,500"),
        ("2024-03-01", "2024-03-01T00:00:01.5"),
        ("1700000000", "1700000001,5"),
        ("1700000000000", "1700000001500"),
        ("1700000000000000", "1700000001500000"),
        ("1700000000000000001", "1700000001500000001"),
    ] {
        let events = parse_as(
            &format!("t;k\n{first};a\n{second};b"),
            &format(None, Some("t")),
        );
        assert_eq!(events.expect(first).span_ns(), 1_500_000_000, "{first}");
    }
    assert!(parse("{\"time_ms\":1700000000}", None).unwrap().notes()[0].contains("--time-unit s"));
    let nested = "{\"at\":{\"t_s\":1}}\n{\"at\":{\"t_s\":2.5}}";
    assert_eq!(
        parse_as(nested, &format(None, Some("at.t_s")))
            .unwrap()
            .span_ns(),
        1_500_000_000
    );
}

#[test]
fn a_null_or_absent_key_is_no_key() {
    let json = "{\"k\":null}\n{}\n{\"k\":\"null\"}";
    for text in [json, "n,k\n1,\n2\n3,null"] {
        let events = parse(text, Some("k")).expect(text);
        let keys = [0, 1, 2].map(|line| events.message_key(line));
        assert_eq!(keys, [None, None, Some(&b"null"[..])], "{text}");
        assert_eq!(events.key_count(), 1);
        let note = "lines without k, sent without a key: 2".to_owned();
        assert!(events.notes().contains(&note), "{:?}", events.notes());
    }
}

#[test]
fn lines_are_sorted_by_time_and_equal_times_keep_their_order() {
    let rows = (0..300).map(|n| format!("{},{n}\n", 9 - n % 3));
    let text = format!("time_ms,n\n{}", String::from_iter(rows));
    let events = parse(&text, Some("n")).unwrap();
    let order = (0..300).map(|line| events.key_name(events.key(line)).parse::<u64>().unwrap());
    assert!(order.eq([2, 1, 0].into_iter().flat_map(|it| (it..300).step_by(3))));
    let offsets = events.offsets_ns(1.0);
    assert_eq!(
        [0, 99, 100, 299].map(|it| offsets[it]),
        [0, 0, 1_000_000, 2_000_000]
    );

    // This is how Go prints a time that was never set.
    let unset = "t,k\n2024-03-01T12:00:00Z,a\n0001-01-01T00:00:00Z,b";
    assert_eq!(
        parse_as(unset, &format(None, Some("t"))).unwrap_err(),
        "t of line 3 is centuries before that of line 2"
    );
}

fn parse_with_pattern(pattern: Option<&str>, times: [&str; 2]) -> Result<Events, InputError> {
    let format = InputFormat {
        time_format: pattern.map(Into::into),
        ..format(None, Some("t"))
    };
    Events::parse(
        times.map(|it| format!("{{\"t\":{it:?}}}\n")).concat(),
        &format,
    )
}

#[test]
fn other_spellings_take_a_pattern_which_the_error_names() {
    let go = "%F %T%.f %z";
    for (pattern, first, second) in [
        (
            go,
            "2024-01-02 15:04:05.999999999 -0700 MST",
            "2024-01-02 22:04:07.999999999 +0000 UTC",
        ),
        (
            go,
            "2024-01-02 15:04:05 -0300 -03 m=+0.000012345",
            "2024-01-02 15:04:07 -0300 -03 m=+2.1",
        ),
        (
            "%Y/%m/%d %T%.f",
            "2009/11/10 23:00:00",
            "2009/11/10 23:00:02.000000",
        ),
        (
            "%d/%b/%Y:%T %z",
            "10/Oct/2000:13:55:36 -0700",
            "10/Oct/2000:12:55:38 -0800",
        ),
        (
            "%m/%d/%Y %I:%M:%S %p",
            "01/02/2024 11:59:59 AM",
            "01/02/2024 12:00:01 PM",
        ),
        (
            "%F %T UTC",
            "2024-03-01 12:00:00 UTC",
            "2024-03-01 12:00:02 UTC",
        ),
    ] {
        let events = parse_with_pattern(Some(pattern), [first, second]);
        assert_eq!(events.expect(first).span_ns(), 2_000_000_000, "{first}");
        let (_, remedy) = parse_with_pattern(None, [first, second]).unwrap_err();
        assert!(remedy.contains("--time-format"), "{first}: {remedy}");
    }
}

#[test]
fn a_pattern_drops_nothing_silently() {
    let read = |pattern, second| parse_with_pattern(Some(pattern), ["2024-03-01 12:00:00", second]);
    let events = read("%F %T", "2024-03-01 12:00:01 +0100").unwrap();
    assert_eq!(
        events.notes(),
        [r#"text after the time is ignored, such as "+0100""#]
    );
    for (pattern, second, expected) in [
        (
            "%F %T",
            "2024-03-01 12:00:01.5",
            r#"line 2 does not match the pattern "%F %T" (".5" is left over)"#,
        ),
        ("%F %T", "2024-02-30 12:00:01", "line 2 does not match"),
        ("2024-%m-%d %T", "", "line 1 does not match"),
    ] {
        let (why, remedy) = read(pattern, second).unwrap_err();
        assert!(
            why.contains(expected) && remedy.contains("--time-format"),
            "{why}"
        );
    }
}

#[test]
fn an_ambiguity_is_named() {
    for (text, expected) in [
        ("t;k\n5;a\n7;b", "the unit of t is ambiguous"),
        (
            "t;k\n1700000000;a\n1700000001000;b",
            "the unit of t is ambiguous",
        ),
        (
            "t;k\n01/02/2024 10:00;a",
            "the day or the month may come first",
        ),
        ("t;k\n202403011200;a", "the unit of t is ambiguous"),
        ("t;k\n1,500;a", "thousands or decimals"),
        ("t;k\n1,7E+12;a", "scientific notation"),
        (
            "t;k\n2024-03-01T12:00Z;a\n\n2024-03-01T13:00;b",
            "and line 4 has a time without",
        ),
        ("t;t\n1;2", "names columns 1 and 2"),
        ("time;k\n1;2", r#"no column "t", only ["time", "k"]"#),
        (
            "t;k\n1700000000;\"a\n1700000001;b\n",
            "line 2 has a quote that is never closed",
        ),
        ("{\"time\":1}", r#"the first has ["time"]"#),
    ] {
        let error = parse_as(text, &format(None, Some("t"))).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
    let error = parse("a,b;c\n1,2;3\n", None).unwrap_err();
    assert!(
        error.contains("',' gives 2 columns, and ';' gives 2"),
        "{error}"
    );
}

#[test]
fn gzip_is_unpacked_and_its_damage_or_size_is_reported() {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    encoder
        .write_all("a,b\n".repeat(600_000).as_bytes())
        .unwrap();
    let mut packed = encoder.finish().unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let read = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        read_text(file.path())
            .map(|text| text.len())
            .map_err(|(why, _)| why)
    };
    assert_eq!(read(&packed), Ok(2_400_000));
    assert!(read(&packed[..100]).unwrap_err().contains("damaged"));
    *packed.last_chunk_mut().unwrap() = (2_u32 << 30).to_le_bytes();
    assert!(read(&packed).unwrap_err().contains("more than 1 GiB"));
}

#[test]
fn a_lack_of_memory_is_not_blamed_on_the_input() {
    /// Fails as `read_to_end` does when it cannot grow its buffer.
    struct Exhausted;
    impl Read for Exhausted {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::OutOfMemory.into())
        }
    }
    let damaged = |_| ("damaged".to_owned(), "");
    let (why, _) = read_limited(b"a,b\n".chain(Exhausted), damaged).unwrap_err();
    assert_eq!(why, "memory ran out after 4 bytes of it");
}

#[test]
fn a_raw_log_is_read_with_the_flags_that_its_error_names() {
    let go = "2024/01/02 15:04:05 placed, paid\n2024/01/02 15:04:06 a\n2024/01/02 15:04:07 b\n";
    let access = "10.0.0.1 - - [02/Jan/2024:15:04:05 +0000] \"GET /\" 200 \"a, b\"\n\
                  10.0.0.2 - - [02/Jan/2024:15:04:07 +0000] \"GET /\" 200 \"a, b\"\n";
    for (text, pattern, delimiter, column) in [
        (go, "%Y/%m/%d %T%.f", None, "1"),
        (access, "%d/%b/%Y:%T %z]", Some(b'['), "2"),
    ] {
        let mut format = InputFormat {
            time_format: Some(pattern.into()),
            ..InputFormat::default()
        };
        let (_, remedy) = Events::parse(text.into(), &format).unwrap_err();
        assert!(
            remedy.contains(&format!("--header 0 --time-field {column}")),
            "{remedy}"
        );
        (format.header, format.delimiter) = (Some(0), delimiter);
        format.time_field = Some(column.into());
        assert_eq!(parse_as(text, &format).unwrap().span_ns(), 2_000_000_000);
    }
}
