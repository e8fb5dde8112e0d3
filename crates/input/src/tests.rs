use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use crate::{KeyError, Keys, Warnings, json, resembles, text};

const KEYS: Keys = Keys::new("key", &["name", "readOnly"]).safety(&["readOnly", "ro"]).permissions(&["writable"]);

fn normalized(mut value: Value) -> Result<(Value, Vec<String>), KeyError> {
    let mut warnings = Warnings::default();
    KEYS.normalize(&mut value, &mut warnings).map(|()| (value, warnings.into_vec()))
}

#[test]
fn an_unknown_key_is_named_with_the_nearest_known_one() {
    let (value, warnings) = normalized(json!({"nmae": "db", "role": 1, "readOnyl": "off"})).unwrap();
    assert_eq!((value, warnings.len()), (json!({}), 3));
    assert_eq!(warnings[0], "unknown key \"nmae\" is ignored; the nearest known name is name");
}

#[test]
fn a_key_that_looks_like_a_safety_setting_is_refused() {
    for (key, value) in [
        ("readOnyl", true),
        ("isReadOnly", true),
        ("read-only-mode", true),
        ("RO", true),
        ("writeable", false),
        ("write", false),
    ] {
        assert!(matches!(normalized(json!({key: value})), Err(KeyError::Unsafe { nearest: "readOnly", .. })), "{key}");
    }
}

#[test]
fn two_values_for_one_key_are_refused() {
    assert_eq!(normalized(json!({"readOnly": true, "readonly": false})), Err(KeyError::Conflict("readOnly")));
    let parsed = |text| normalized(json::parse(text).unwrap());
    assert_eq!(parsed(r#"{"readOnly": true, "readOnly": false}"#), Err(KeyError::Conflict("readOnly")));
    assert!(parsed(r#"{"writable": true, "writable": false, "writable": true}"#).is_err());
    assert_eq!(parsed(r#"{"owner": "a", "owner": "b"}"#).unwrap().1.len(), 1);
    let repeated = |key: &str| json::parse(&format!("{{{}}}", vec![format!("\"{key}\": 1"); 100].join(",")));
    assert!(repeated("comment").is_ok() && repeated("owner").is_err());
}

#[test]
fn a_name_is_recognized_in_words_and_typos_but_not_in_other_words() {
    for (name, like, unlike) in [
        ("protect", "writeProtected protcet", "project projects protocol"),
        ("iops", "IOPSLimit max_iops iopslimit", "ops drops"),
        ("chap", "useCHAP chap-secret chapuser", "chapter cheap chat"),
        ("deny", "denylist", "density"),
        ("readOnly", "isreadonly is_read_only rEADoNLY readOnyl raed-only", "threadOnlyPool ready"),
        ("encrypt", "unencrypted encrpyt", "entry"),
    ] {
        like.split(' ').for_each(|written| assert!(resembles(written, name), "{written}"));
        unlike.split(' ').for_each(|written| assert!(!resembles(written, name), "{written}"));
    }
}

#[test]
fn a_second_or_misspelt_list_is_refused() {
    let keys = Keys::new("field", &["exclude"]).safety(&["exclude"]);
    for mut value in [json!({"exclude": "a", "excludes": "b"}), json!({"exclide": "b"})] {
        assert!(keys.normalize(&mut value, &mut Warnings::default()).is_err());
    }
}

#[test]
fn an_extra_file_is_refused_only_if_it_may_be_an_absent_one() {
    let known = ["node.session.auth.password", "node.session.auth.password_in", "discovery.sendtargets.auth.password"];
    let keys = Keys::new("file", &known).safety(&["password"]);
    let is_accepted = |extra| keys.select(&[known[0], extra], &mut Warnings::default()).is_ok();
    for extra in ["password", "old-password.txt", "node.session.auth.password.old", "node.session.auth.pasword"] {
        assert!(is_accepted(extra), "{extra}");
    }
    for extra in ["password_in", "discovery-password", "node.sesion.auth.passwordin", "discovery.sendtargets.auth.pass"]
    {
        assert!(!is_accepted(extra), "{extra}");
    }
}

#[test]
fn a_copy_of_a_safety_file_is_refused_only_without_its_original() {
    let select = |names: &[&'static str]| KEYS.select(names, &mut Warnings::default());
    assert_eq!(select(&["READONLY", "READONLY.bak"]), Ok([("readOnly", "READONLY")].into()));
    assert!(matches!(select(&["readOnly.bak"]), Err(KeyError::Unsafe { .. })));
}

#[test]
fn warnings_are_bounded() {
    let many: Value = (0..100).map(|each| (format!("x{each}{}", "y".repeat(9999)), json!(1))).collect();
    let (_, warnings) = normalized(many).unwrap();
    assert!(warnings.len() == 17 && warnings.iter().all(|warning| warning.len() < 200));
}

#[test]
fn numbers_and_flags_may_be_quoted() {
    let numbers = [json!(7), json!(" 7"), json!(7.0), json!(7.5), json!(-7), json!(1e300)];
    assert_eq!(numbers.each_ref().map(json::number), [Some(7), Some(7), Some(7), None, None, None]);
    let flags = [json!(true), json!("Yes "), json!("OFF"), json!("maybe")];
    assert_eq!(flags.each_ref().map(json::flag), [Some(true), Some(true), Some(false), None]);
}

#[test]
fn a_file_beyond_its_limit_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}abc").unwrap();
    assert_eq!(text::read(file.path(), 6).unwrap(), "abc");
    assert_eq!(text::read(file.path(), 5).unwrap_err().kind(), std::io::ErrorKind::FileTooLarge);
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn spelling_does_not_matter(key in "[ \u{feff}]?[rR][eE]ad[-_ ]?[oO]nl[yY][ \u{a0}]?", pad in "[ \t]{0,2}") {
        let written = json!({key: true, "Name": format!("{pad}db{pad}")});
        prop_assert_eq!(normalized(written), Ok((json!({"readOnly": true, "name": "db"}), Vec::new())));
    }

    #[test]
    fn no_key_is_dropped_silently(key in "\\PC{0,12}") {
        if let Ok((value, warnings)) = normalized(json!({key: true})) {
            prop_assert_eq!(value.as_object().unwrap().len() + warnings.len(), 1);
        }
    }

    #[test]
    fn every_encoding_gives_the_same_text(plain in "[a-zé😀 \r\n]{0,12}", noise: Vec<u8>) {
        let marked = format!("\u{feff}{plain}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for bytes in [plain.clone().into_bytes(), marked.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            prop_assert_eq!(text::decode(&bytes), Some(plain.clone()));
        }
        if let Some(Ok(value)) = text::decode(&noise).map(|decoded| json::parse(&decoded)) {
            prop_assert_eq!(json::parse(&value.to_string()).unwrap(), value);
        }
    }
}

#[test]
fn a_value_of_the_wrong_type_is_located() {
    let value = json::parse(r#"{"sizes": [1, null]}"#).unwrap();
    let error = json::typed::<std::collections::BTreeMap<String, Vec<u8>>>(value).unwrap_err();
    assert!(error.to_string().starts_with("sizes[1]: invalid type"), "{error}");
}
