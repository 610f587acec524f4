//! `GET /openapi.json`, made from the operations that the router has.

use super::access::Access;
use super::answer::Answer;
use super::routes::{BodyRule, Operation, Operations};
use axum::extract::Extension;
use axum::http::StatusCode;
use garden_report::rest::MemberReport;
use garden_report::rest::health;
use garden_report::rest::json::to_text;
use serde_json::{Map, Value, json};

/// `GET /openapi.json`.
pub(super) async fn document(Extension(operations): Extension<Operations>) -> Answer {
    Answer::json(200, describe(&operations, env!("CARGO_PKG_VERSION")))
}

fn describe(operations: &[Operation], version: &str) -> String {
    let mut paths = Map::new();
    // Add the health checks separately. They have no routes, because the router treats every unknown path as a health
    // check.
    for check in health::CHECKS {
        let about = json!({
            "summary": check.passes_when,
            "parameters": check_parameters(),
            "responses": responses(&[200, 503]),
        });
        let methods = json!({"get": about, "head": about, "options": about});
        if check.path == "/primary" {
            paths.insert("/".into(), methods.clone());
        }
        paths.insert(check.path.into(), methods);
    }
    for known in operations {
        let path = format!("/{}", known.segment);
        let entry = paths.entry(path).or_insert_with(|| json!({}));
        if let Some(methods) = entry.as_object_mut() {
            methods.insert(known.method.to_lowercase(), operation(known));
        }
    }
    to_text(&json!({
        "openapi": "3.1.0",
        "info": {"title": "garden-agent", "version": version},
        "paths": paths,
        "components": {"securitySchemes": {"basic": {"type": "http", "scheme": "basic"}}},
    }))
}

fn operation(known: &Operation) -> Value {
    let mut doc = Map::new();
    doc.insert("summary".into(), json!(known.summary));
    if known.access != Access::Open {
        doc.insert("security".into(), json!([{"basic": []}, {}]));
    }
    let mut codes = known.codes.to_vec();
    if known.body != BodyRule::None {
        codes.push(413);
        doc.insert(
            "requestBody".into(),
            json!({
                "required": known.body == BodyRule::Mandatory,
                "content": {"application/json": {"schema": body(known)}},
            }),
        );
    }
    let mut responses = responses(&codes);
    let ok = responses.get_mut("200").and_then(Value::as_object_mut);
    if let Some(ok) = ok.filter(|_| known.segment == "garden") {
        let content = json!({"application/json": {"schema": MemberReport::schema()}});
        ok.insert("content".into(), content);
    }
    doc.insert("responses".into(), responses);
    Value::Object(doc)
}

/// The filters of health checks. A value that cannot be read counts as absent.
fn check_parameters() -> Value {
    let query = |name: &str, example: &str, description: &str| {
        json!({
            "name": name, "in": "query", "description": description, "example": example,
            "schema": {"type": "string"},
        })
    };
    json!([
        query(
            "lag",
            "16MB",
            "Standbys: the largest lag behind the leader."
        ),
        query(
            "replication_state",
            "streaming",
            "Standbys: the state of replication."
        ),
        query("tag_NAME", "value", "The tag NAME has this value."),
    ])
}

/// The keys that a body may have. All are optional here; the answer says what is missing.
fn body(known: &Operation) -> Value {
    let any = json!({});
    let text = json!({"type": "string"});
    let flag = json!({"type": "boolean"});
    let properties = match known.segment {
        "switchover" => {
            json!({"leader": text, "candidate": text, "site": text, "scheduled_at": any, "now": flag, "wait": flag, "drop_logical_slots": flag, "accept_damage": flag, "by": text})
        }
        "failover" => json!({"candidate": text, "wait": flag, "by": text}),
        "restart" => json!({
            "schedule": text, "role": {"enum": ["primary", "standby_leader", "replica"]},
            "postgres_version": text, "timeout": any, "restart_pending": flag, "now": flag, "wait": flag,
        }),
        "backup" => json!({"kind": {"enum": ["full", "incremental", null]}}),
        "backup/verify" => json!({"member": text}),
        "reinitialize" => json!({"force": flag, "from-leader": flag, "skip_source_check": flag}),
        "failsafe" => json!({
            "name": text, "conn_url": text, "api_url": text,
            "slots": {"type": "object", "additionalProperties": {"type": "integer"}},
        }),
        _ => return json!({"type": "object"}),
    };
    json!({"type": "object", "properties": properties})
}

fn responses(codes: &[u16]) -> Value {
    let describe = |code: &u16| {
        let reason = StatusCode::from_u16(*code)
            .ok()
            .and_then(|c| c.canonical_reason());
        (
            code.to_string(),
            json!({"description": reason.unwrap_or_default()}),
        )
    };
    Value::Object(codes.iter().map(describe).collect())
}
