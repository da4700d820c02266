//! The versions that the members of a cluster hold, indexed by model.

use std::collections::{BTreeMap, BTreeSet};

use lineside_wire::{ModelCopy, ModelName, ModelVersion, NodeId};

use crate::ListedMember;

/// A complete replica of a version on one member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding<'a> {
    pub(crate) node: NodeId,
    pub(crate) is_present: bool,
    pub(crate) copy: &'a ModelCopy,
}

/// The versions on this member and on the others, absent ones included.
#[derive(Debug)]
pub struct Inventory<'a> {
    pub(crate) own: NodeId,
    holdings: BTreeMap<&'a ModelName, Vec<Holding<'a>>>,
    idle: BTreeMap<&'a ModelName, BTreeSet<ModelVersion>>,
}

impl<'a> Inventory<'a> {
    /// Indexes this member's `copies` and `idle` versions, and those of the other `members`.
    #[must_use]
    pub fn new(
        own: NodeId,
        copies: &'a [ModelCopy],
        idle: &'a BTreeMap<ModelName, Vec<ModelVersion>>,
        members: &[ListedMember<'a>],
    ) -> Self {
        let others = || members.iter().filter(|member| member.node != own);
        let here = copies.iter().map(|copy| Holding { node: own, is_present: true, copy });
        let elsewhere = others().flat_map(|&ListedMember { node, is_present, shared }| {
            shared.copies.iter().map(move |copy| Holding { node, is_present, copy })
        });
        let mut inventory = Self { own, holdings: BTreeMap::new(), idle: BTreeMap::new() };
        for holding in here.chain(elsewhere).filter(|holding| !holding.copy.partial) {
            inventory.holdings.entry(&holding.copy.name).or_default().push(holding);
        }
        let present = others().filter(|member| member.is_present);
        for (name, versions) in idle.iter().chain(present.flat_map(|member| &member.shared.idle)) {
            inventory.idle.entry(name).or_default().extend(versions);
        }
        inventory
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'a ModelName> {
        self.holdings.keys().copied()
    }

    pub(crate) fn of(&self, name: &ModelName) -> impl Iterator<Item = Holding<'a>> + Clone + use<'_, 'a> {
        self.holdings.get(name).into_iter().flatten().copied()
    }

    /// Iterates over the contents of a model that serve on a present member.
    pub(crate) fn serving(
        &self,
        name: &ModelName,
    ) -> impl Iterator<Item = Holding<'a>> + Clone + use<'_, 'a> {
        self.of(name).filter(|holding| holding.is_present && holding.copy.serves)
    }

    /// Iterates over the versions of a model that are in a present member's repository but do not serve.
    pub fn idle(&self, name: &ModelName) -> impl Iterator<Item = ModelVersion> + use<'_, 'a> {
        self.idle.get(name).into_iter().flatten().copied()
    }
}
