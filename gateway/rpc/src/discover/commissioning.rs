//! JSON Schemas of stations' settings, cameras and teaching.

use serde_json::{Value, json};

use super::schemas::{list, object, schema};

pub(super) fn schemas() -> Value {
    let (text, flag, texts, count) = (schema("Text"), schema("Flag"), list("Text"), schema("Count"));
    let or_null = |kind: &str, about: &str| json!({"type": [kind, "null"], "description": about});
    let objects =
        |required: &[&str], members: Value| json!({"type": "array", "items": object(required, &members)});
    let scored = objects(&["id", "score"], json!({"id": text, "score": schema("Number")}));
    let odd = objects(&["id", "kept"], json!({"id": text, "kept": flag}));
    let lacks = objects(
        &["code", "message"],
        json!({"code": text, "recipe": or_null("integer", "Whose it is."), "message": text}),
    );
    let changes = objects(
        &["recipe", "key", "from", "to"],
        json!({"recipe": or_null("integer", "Whose key it is."), "key": text, "from": {}, "to": {}}),
    );
    let compared = objects(
        &["recipe", "compared", "parts"],
        json!({
            "recipe": count, "compared": count, "left_out": count, "skipped": count, "ok_to_nok": count, "nok_to_ok": count, "parts": list("Object"),
        }),
    );
    let review = object(
        &["running", "error", "changes", "recipes", "needs_accept", "blockers"],
        &json!({
            "running": or_null("object", "The comparison's step, until it has ended."),
            "error": or_null("string", "Why it failed."),
            "toml": text, "warnings": texts, "restarts": flag, "changes": changes, "recipes": compared, "needs_accept": flag,
            "camera": or_null("object", "The test of a changed camera or login."),
            "deadline": schema("Object"), "blockers": lacks,
        }),
    );
    let revisions = objects(
        &["revision", "changes", "settings"],
        json!({
            "revision": text, "time": or_null("string", "When it was pushed."), "author": or_null("string", "By whom."),
            "changes": changes, "settings": or_null("object", "What restores it; null for a removal."),
            "recipes": schema("Object"), "lacks": lacks,
        }),
    );
    let history = object(&["revisions"], &json!({"revisions": revisions}));
    let report = object(
        &["taught", "threshold"],
        &json!({
            "taught": or_null("object", "As in teaching.get."), "threshold": or_null("number", "That of its model.toml."),
            "reason": or_null("string", "Why taught is null."),
        }),
    );
    json!({
        "StationReview": review,
        "StationHistory": history,
        "TeachingReport": report,
        "StationSettings": object(&["settings", "revision", "has_password", "has_certificate"], &json!({
            "settings": or_null("object", "The keys of its table; null if no such station was pushed."),
            "revision": or_null("string", "The revision that has the table."),
            "has_password": flag, "has_certificate": flag, "line": schema("Object"), "kept": schema("Object"),
        })),
        "StationRevision": object(&["toml", "revision", "warnings"], &json!({
            "toml": text, "revision": or_null("string", "The new revision; null for a check."), "warnings": texts,
        })),
        "Cameras": object(&["cameras"], &json!({
            "cameras": objects(&["camera"], json!({"camera": text, "vendor": text, "model": text, "protocol": text})),
            "problem": or_null("string", "Why none could be looked for."),
        })),
        "Teaching": object(&["images", "running", "error", "taught"], &json!({
            "images": objects(&["id", "label"], json!({"id": text, "label": {"enum": ["good", "bad"]}})),
            "running": {"type": ["object", "null"], "description": "What this gateway teaches now, for any station.",
                "properties": {"station": text, "recipe": count, "step": text, "done": count, "total": count}},
            "error": or_null("string", "Why the last run for this station failed."),
            "taught": {"type": ["object", "null"], "description": "The last result.", "properties": {
                "id": text, "model": text, "region": or_null("array", "The station's region."), "good": scored, "bad": scored,
                "patch_pixels": list("Number"), "part_ms": schema("Number"), "near_duplicates": count, "notes": texts,
                "proposed_region": or_null("array", "Around parts that fill little of the image. It is not applied."),
                "checks": texts, "fixed_position": flag, "odd": odd,
                "changes": or_null("object", "How it differs from the serving version, as in report.json."),
            }},
            "backbone_url": text, "interrupted": flag, "records": schema("Object"), "unassigned": count,
            "options": or_null("object", "Those of teaching.start that gave the last result, and when it ended."),
            "elsewhere": {"type": "array", "items": schema("Object")},
        })),
        "Published": object(&["model", "version"], &json!({"model": schema("ModelName"), "version": schema("ModelVersion")})),
    })
}
