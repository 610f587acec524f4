use super::*;
use proptest::prelude::*;
use serde_json::json;

fn patched(old: Value, new: Value) -> (Value, bool) {
    let (Value::Object(mut old), Value::Object(new)) = (old, new) else {
        panic!("mappings")
    };
    let changed = patch(&mut old, &new);
    (Value::Object(old), changed)
}

/// `null` removes a key, an object is merged, anything else replaces.
const PATCHES: &str = r#"
{"a": 1} + {"a": null} = {}
{"a": 1} + {"b": null} = {"a": 1} unchanged
{"a": {"b": 1}} + {"a": {"b": null}} = {"a": {}}
{"a": {"b": 1}} + {"a": {"c": 2}} = {"a": {"b": 1, "c": 2}}
{"a": 1} + {"a": {"b": null}} = {"a": {"b": null}}
{} + {"slots": {"s1": null}} = {"slots": {"s1": null}}
{"slots": {}} + {"slots": {"s1": null}} = {"slots": {}} unchanged
{"a": 1} + {"b": {"c": {"d": null}, "e": 5}, "f": {}} = {"a": 1, "b": {"c": {"d": null}, "e": 5}, "f": {}}
{"a": 30} + {"a": "30"} = {"a": 30} unchanged
{"a": true} + {"a": "True"} = {"a": true} unchanged
{"a": true} + {"a": "true"} = {"a": "true"}
{"a": 1} + {"a": 1.0} = {"a": 1.0}
{"a": [1]} + {"a": ["1"]} = {"a": ["1"]}
{"a": [1, 2]} + {"a": [3]} = {"a": [3]}
{"a": [1]} + {"a": "[1]"} = {"a": [1]} unchanged
{"a": {"b": 1}} + {"a": 5} = {"a": 5}
{"a": 1} + {"b": 2} = {"a": 1, "b": 2}
"#;

#[test]
fn patches_follow_the_table() {
    for row in PATCHES.trim().lines() {
        let changed = !row.ends_with(" unchanged");
        let (old, rest) = row.split_once(" + ").expect("a patch");
        let (new, expected) = rest.split_once(" = ").expect("what comes out");
        let read = |text: &str| -> Value {
            serde_json::from_str(text.trim_end_matches(" unchanged")).expect("JSON")
        };
        let expected = (read(expected), changed);
        assert_eq!(patched(read(old), read(new)), expected, "{row}");
    }
}

#[test]
fn removing_a_key_keeps_the_order_of_the_others() {
    let (doc, _) = patched(json!({"a": 1, "b": 2, "c": 3}), json!({"a": null}));
    assert_eq!(doc.to_string(), r#"{"b":2,"c":3}"#);
}

#[test]
fn values_are_compared_by_their_string_form() {
    for (left, right, expected) in [
        (json!(1), json!("1"), true),
        (json!({}), json!(null), false),
        (json!([1]), json!(["1"]), false),
        (json!({"a": 1, "b": 2}), json!({"b": "2", "a": "1"}), true),
        (json!({"a": 1}), json!({"a": 1, "b": null}), false),
        (json!(null), json!("None"), true),
    ] {
        assert_eq!(same(&left, &right), expected, "{left} {right}");
        assert_eq!(same(&right, &left), expected, "{right} {left}");
    }
}

#[test]
fn set_creates_parents_and_prunes_empty_ones() {
    let mut doc = Map::new();
    set(&mut doc, &["a", "b", "c"], json!(1));
    set(&mut doc, &["a", "d"], json!(2));
    assert_eq!(
        Value::Object(doc.clone()),
        json!({"a": {"b": {"c": 1}, "d": 2}})
    );
    set(&mut doc, &["a", "b", "c"], Value::Null);
    assert_eq!(Value::Object(doc.clone()), json!({"a": {"d": 2}}));
    set(&mut doc, &["a", "d"], Value::Null);
    set(&mut doc, &["x", "y"], Value::Null);
    assert_eq!(Value::Object(doc), json!({}));
}

#[test]
fn names_of_settings_may_have_dots() {
    assert_eq!(split_path("a.b.c"), ["a", "b", "c"]);
    assert_eq!(
        split_path("postgresql.parameters.pg_stat_statements.track"),
        ["postgresql", "parameters", "pg_stat_statements.track"]
    );
}

fn any_doc() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        (0..3_i64).prop_map(Value::from),
        "[0-2]".prop_map(Value::from),
    ];
    let node = leaf.prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            proptest::collection::vec(("[a-c]", inner), 0..3)
                .prop_map(|pairs| Value::Object(pairs.into_iter().collect())),
        ]
    });
    proptest::collection::vec(("[a-c]", node), 0..4)
        .prop_map(|pairs| Value::Object(pairs.into_iter().collect()))
}

proptest! {
    #[test]
    fn a_patch_applied_twice_changes_nothing_more(old in any_doc(), new in any_doc()) {
        let (once, changed) = patched(old.clone(), new.clone());
        prop_assert_eq!(changed, once != old);
        // A patch with nulls is stable only after a second application: the first stores a new
        // mapping with its nulls, and the second removes them.
        let settled = if new.to_string().contains("null") { patched(once, new.clone()).0 } else { once };
        prop_assert_eq!(patched(settled.clone(), new), (settled, false));
    }

    #[test]
    fn an_empty_patch_and_the_document_itself_change_nothing(doc in any_doc()) {
        prop_assert_eq!(patched(doc.clone(), json!({})), (doc.clone(), false));
        let changed = patched(doc.clone(), doc.clone()).1;
        prop_assert!(!changed || doc.to_string().contains("null"));
    }

    #[test]
    fn sameness_is_reflexive(doc in any_doc()) {
        prop_assert!(same(&doc, &doc));
    }
}
