//! JSON Schemas of keys, callers and model versions.

use serde_json::{Value, json};

use super::schemas::{list, object, schema};

pub(super) fn schemas() -> Value {
    let (text, flag, texts) = (schema("Text"), schema("Flag"), list("Text"));
    let or_null = |kind: &str| json!({"type": [kind, "null"]});
    let one_of = |words: &[&str]| json!({"type": "string", "enum": words});
    let seconds = json!({"type": ["integer", "null"], "description": "In seconds since 1970."});
    let priority = one_of(&["high", "normal", "low"]);
    json!({
        "Gateways": object(&["gateways"], &json!({"gateways": texts, "body_bytes_max": {"type": "integer", "description": "The longest request body at this gateway."}})),
        "InstalledSamples": object(&["models"], &json!({"models": list("ModelName")})),
        "Rollback": object(&["version", "rolled_back"], &json!({
            "version": schema("ModelVersion"), "rolled_back": list("ModelVersion"), "warnings": texts,
        })),
        "RollbackCheck": object(&["version", "dependents", "broken"], &json!({
            "version": schema("ModelVersion"), "dependents": texts, "broken": texts,
        })),
        "ModelHistory": object(&["versions", "history"], &json!({
            "versions": list("VersionEntry"), "history": list("HistoryEntry"),
        })),
        "VersionEntry": object(&["version", "state", "nodes"], &json!({
            "version": schema("ModelVersion"),
            "state": one_of(&["serving", "idle", "canary", "failed_rollout", "rolled_back", "removed"]),
            "nodes": texts, "at_ms": schema("Count"), "manifest": or_null("string"),
        })),
        "HistoryEntry": object(&["at_ms", "action", "version", "by"], &json!({
            "at_ms": schema("Count"), "action": text, "version": schema("ModelVersion"), "by": text,
        })),
        "Keys": object(&["keys"], &json!({
            "keys": list("Key"),
            "default_limit": {
                "type": ["object", "null"], "properties": {"per_second": {"type": "number"}, "burst": schema("Count")},
                "description": "This gateway's limit for keys without their own, if it has one.",
            },
            "default_expires": {
                "type": "object", "additionalProperties": {"type": "integer"},
                "description": "For each role that the caller may give a key: when that key would expire without \
                                expires_in_s, in seconds since 1970.",
            },
        })),
        "Key": object(&["id", "name", "models", "methods", "state"], &json!({
            "id": text, "name": text, "models": texts, "methods": texts, "created": seconds, "expires": seconds,
            "rate": or_null("integer"), "burst": or_null("integer"),
            "state": one_of(&["live", "expired", "revoked"]), "local_only": flag, "revocable": flag,
            "why_not_revocable": or_null("string"), "role": or_null("string"), "limit": schema("KeyLimit"),
            "quota": texts, "priority": priority, "previous_expires": seconds,
            "updatable": flag, "why_not_updatable": or_null("string"),
        })),
        "KeyLimit": {
            "type": ["object", "null"], "required": ["rate", "per_second", "burst"],
            "properties": {"rate": text, "per_second": {"type": "number"}, "burst": schema("Count")},
            "description": "A live key's own rate limit. The key's field rate is rounded up to a whole number.",
        },
        "UpdatedKey": object(&["id", "name", "limit"], &json!({
            "id": text, "name": text, "models": texts, "methods": texts, "local_only": flag, "limit": schema("KeyLimit"),
            "quota": texts, "priority": priority,
        })),
        "NewKey": object(&["key", "id", "name", "models", "methods", "expires"], &json!({
            "key": {"type": "string", "description": "The whole key. It is returned only this once."},
            "id": text, "name": text, "models": texts, "methods": texts, "expires": seconds, "local_only": flag,
            "limit": schema("KeyLimit"), "quota": texts, "priority": priority,
        })),
        "Caller": object(&["logged_in", "kind", "models", "may", "keys"], &json!({
            "logged_in": flag, "kind": one_of(&["login", "key", "certificate", "anonymous"]),
            "name": or_null("string"), "id": or_null("string"), "expires": seconds, "models": texts, "may": texts,
            "local_only": flag, "role": or_null("string"), "quota": texts, "priority": priority,
            "keys": object(&["here", "hosts"], &json!({
                "here": flag,
                "hosts": {"type": "array", "items": object(&["name"], &json!({"name": text, "http": or_null("string")}))},
            })),
        })),
    })
}
