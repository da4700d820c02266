//! The documented aliases in the member list: `door` for `gateway`, and `rests` for `ejected`. They are only written.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{MemberRow, MemberState};

impl Serialize for MemberState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct WithAlias<'a> {
            #[serde(flatten, with = "MemberState")]
            state: &'a MemberState,
            door: bool,
        }
        WithAlias { state: self, door: self.gateway }.serialize(serializer)
    }
}

impl Serialize for MemberRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct WithAlias<'a> {
            #[serde(flatten, with = "MemberRow")]
            row: &'a MemberRow,
            #[serde(skip_serializing_if = "Option::is_none")]
            rests: Option<&'a str>,
        }
        WithAlias { row: self, rests: self.ejected.as_deref() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MemberState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

impl<'de> Deserialize<'de> for MemberRow {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{NodeId, Role, Standing, decode_part};

    #[test]
    fn a_field_is_written_under_both_names() {
        let (node, address) = (NodeId::from_bytes([1; 16]), ([127, 0, 0, 1], 7443).into());
        let member = Some(MemberState { gateway: true, ..MemberState::new(node, Role::Gateway, address) });
        let ejected = Some("errors".to_owned());
        let row = MemberRow { member, ejected, ..MemberRow::new(node, address, Standing::Alive) };
        let sent = json!(row);
        assert_eq!([&sent["ejected"], &sent["rests"]], [&json!("errors"); 2]);
        assert_eq!([&sent["member"]["gateway"], &sent["member"]["door"]], [&json!(true); 2]);
        assert_eq!(decode_part::<MemberRow>(&rmp_serde::to_vec_named(&row).unwrap()).unwrap(), row);
        assert_eq!(json!(MemberRow { ejected: None, ..row }).get("rests"), None);
    }
}
