//! Fields that have a new name. They are sent under both, with the same content, and read by either: members and
//! programs of earlier releases know only the old one.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{MemberRow, MemberState};

/// Returns the value to send as `door`.
pub(crate) const fn door(state: &MemberState) -> bool {
    state.gateway
}

/// Returns the value to send as `rests`.
pub(crate) fn rests(row: &MemberRow) -> Option<String> {
    row.ejected.clone()
}

impl Serialize for MemberState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for MemberState {
    #[expect(deprecated, reason = "members of earlier releases send only the old name")]
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut state = Self::deserialize(deserializer)?;
        state.gateway |= state.door;
        state.door = state.gateway;
        Ok(state)
    }
}

impl Serialize for MemberRow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for MemberRow {
    #[expect(deprecated, reason = "gateways of earlier releases send only the old name")]
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut row = Self::deserialize(deserializer)?;
        row.ejected = row.ejected.or(row.rests.take());
        row.rests.clone_from(&row.ejected);
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{NodeId, Role, Standing};

    const PRESS: NodeId = NodeId::from_bytes([1; 16]);

    fn row() -> MemberRow {
        let address = ([127, 0, 0, 1], 7443).into();
        let member = MemberState { gateway: true, ..MemberState::new(PRESS, Role::Gateway, address) };
        let ejected = Some("errors".to_owned());
        MemberRow { member: Some(member), ejected, ..MemberRow::new(PRESS, address, Standing::Alive) }
    }

    #[test]
    fn a_renamed_field_is_sent_under_both_names() {
        let sent = serde_json::to_value(row()).unwrap();
        assert_eq!([&sent["ejected"], &sent["rests"]], [&json!("errors"); 2]);
        assert_eq!([&sent["member"]["gateway"], &sent["member"]["door"]], [&json!(true); 2]);
        let none = serde_json::to_value(MemberRow { ejected: None, ..row() }).unwrap();
        assert!(none.get("ejected").is_none() && none.get("rests").is_none());
    }

    #[test]
    #[expect(deprecated, reason = "both names are looked at")]
    fn what_has_only_one_of_the_names_is_read_as_both() {
        for missing in [["ejected", "gateway"], ["rests", "door"]] {
            let mut sent = serde_json::to_value(row()).unwrap();
            sent.as_object_mut().unwrap().remove(missing[0]);
            sent["member"].as_object_mut().unwrap().remove(missing[1]);
            let read: MemberRow = serde_json::from_value(sent).unwrap();
            assert_eq!([&read.ejected, &read.rests], [&Some("errors".to_owned()); 2], "without {missing:?}");
            let member = read.member.unwrap();
            assert!(member.gateway && member.door, "without {missing:?}");
        }
    }
}
