//! A model's `place`: the part of the desired state that keeps all its versions off machines without the labels. Pure.
//!
//! A version's settings are only where its files are. Their `place` is recorded once the version serves, so that it
//! still binds the earlier versions while every machine with those files is off.

use lineside_wire::{
    ContentHash, ModelName, ModelVersion,
    versions::{ModelPlace, PLACE_BYTES_MAX},
};

use super::DesiredState;

impl DesiredState {
    /// Records the `place` of a content that serves, and is no canary.
    pub fn record_place(&mut self, name: &ModelName, manifest: ContentHash, place: &str) {
        // An empty place matters only because it lifts an earlier one.
        if !place.is_empty() || self.places.contains_key(name) {
            self.merge_place(ModelPlace { name: name.clone(), manifest, place: place.to_owned() });
        }
    }

    /// Returns the place that binds a version instead of its own, and the version that states it: the highest one
    /// that has served and still may, unless that is an earlier one.
    #[must_use]
    pub fn place(&self, name: &ModelName, version: ModelVersion) -> Option<(ModelVersion, &str)> {
        let places = self.places.get(name)?;
        let later = self.versions(name).iter().rev().take_while(|entry| version <= entry.version);
        let mut serving = later.filter(|entry| self.may_serve(name, entry.version));
        serving.find_map(|entry| Some((entry.version, places.get(&entry.manifest?)?.as_str())))
    }

    pub(super) fn places_of<'a>(&'a self, name: &'a ModelName) -> impl Iterator<Item = ModelPlace> {
        let places = self.places.get(name).into_iter().flatten();
        places.map(|(manifest, place)| ModelPlace {
            name: name.clone(),
            manifest: *manifest,
            place: place.clone(),
        })
    }

    /// Adds a place, and drops those of contents that no version has any more.
    pub(super) fn merge_place(&mut self, ModelPlace { name, manifest, place }: ModelPlace) {
        let Some(model) = self.models.get(&name).filter(|_| place.len() <= PLACE_BYTES_MAX) else { return };
        let is_used =
            |manifest: &ContentHash| model.versions.iter().any(|entry| entry.manifest == Some(*manifest));
        if is_used(&manifest) {
            let places = self.places.entry(name).or_default();
            places.entry(manifest).or_insert(place);
            places.retain(|manifest, _| is_used(manifest));
        }
    }
}
