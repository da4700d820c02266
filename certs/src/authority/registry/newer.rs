//! Distinguishes a damaged registry, which needs a backup, from one of a newer release, which needs that release.

use lineside_wire::ClusterId;
use serde_json::Value;

use super::{LAYOUT, Registry};

impl Registry {
    /// Returns whether a newer release wrote `text`: it has a higher layout version, or all required fields plus
    /// unknown ones.
    pub(in super::super) fn is_of_newer_release(text: &str) -> bool {
        let Ok(Value::Object(found)) = serde_json::from_str(text) else { return false };
        let layout = found.get("layout").and_then(Value::as_u64);
        if layout.is_some_and(|layout| u64::from(LAYOUT) < layout) {
            return true;
        }
        let ours = serde_json::to_value(Self::new(ClusterId::from_bytes([0; 16]), "", [0; 32]));
        let Ok(Value::Object(ours)) = ours else { return false };
        let optional = ["keys", "revoked_keys"];
        let is_known = |name: &String| ours.contains_key(name) || optional.contains(&name.as_str());
        ours.keys().all(|name| found.contains_key(name)) && !found.keys().all(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_later_release_wrote_is_told_apart_from_damage() {
        let ours = Registry::new(ClusterId::from_bytes([1; 16]), "plant 2", [2; 32]).to_json();
        let later = [ours.replace("\"layout\":1", "\"layout\":2"), ours.replacen('{', "{\"shifts\":[],", 1)];
        for text in later {
            assert!(Registry::is_of_newer_release(&text), "{text}");
        }
        let damaged = [ours.replace("\"name\"", "\"nane\""), ours[..ours.len() / 2].to_owned(), ours];
        for text in damaged {
            assert!(!Registry::is_of_newer_release(&text), "{text}");
        }
    }
}
