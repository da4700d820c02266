//! Models with `GroupQueryAttention`: all rows in one run, on one buffer.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io,
    sync::Arc,
};

use ort::{memory::MemoryInfo, session::Session, value::Tensor};

use super::{
    Decoder, DecoderInfo, Halt, Logits, Next, Resize, Tensors,
    kv_cache::{Binding, KvCache},
    logits,
};
use crate::engine::{RunError, Stopper};

pub(super) struct SharedDecoder {
    /// By the first row and how many: making one takes up to a millisecond. Before the cache, which they must not outlive.
    bindings: BTreeMap<(usize, usize), Binding>,
    cache: KvCache,
    session: Session,
    tensors: Tensors,
    info: DecoderInfo,
    halt: Arc<Halt>,
    /// What a row gets would depend on the others in its run.
    mixes_rows: bool,
}

impl SharedDecoder {
    pub(super) fn new(
        session: Session,
        tensors: Tensors,
        info: DecoderInfo,
        halt: Arc<Halt>,
        mixes_rows: bool,
    ) -> io::Result<Self> {
        let cache = KvCache::new(&tensors.caches, info.capacity.tokens, info.capacity.usual())?;
        Ok(Self { bindings: BTreeMap::new(), cache, session, tensors, info, halt, mixes_rows })
    }

    /// Runs rows from `first` on, each with its new tokens and how many it holds: all have as many new ones.
    fn run(&mut self, first: usize, rows: &[(&[u32], usize)]) -> Result<Logits, RunError> {
        let names = &self.tensors.names;
        let binding = match self.bindings.entry((first, rows.len())) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                entry.insert(self.cache.bind(&self.session, &names.logits, first, rows.len())?)
            }
        };
        let length = rows.first().map_or(0, |(tokens, _)| tokens.len());
        let total = rows.iter().map(|(_, past)| past + length).max().unwrap_or_default();
        let ids: Vec<i64> =
            rows.iter().flat_map(|(tokens, _)| tokens.iter().copied().map(i64::from)).collect();
        // The attention counts the ones: a shorter row is filled up on its right.
        let mask = rows.iter().flat_map(|(_, past)| (0..total).map(move |at| i64::from(at < past + length)));
        let io = &mut binding.io;
        io.bind_input(names.input_ids.as_str(), &Tensor::from_array(([rows.len(), length], ids))?)?;
        let mask = Tensor::from_array(([rows.len(), total], mask.collect::<Vec<_>>()))?;
        io.bind_input(names.attention_mask.as_str(), &mask)?;
        if self.tensors.takes_positions {
            let positions = rows.iter().flat_map(|(_, past)| (*past as i64)..(past + length) as i64);
            let positions = Tensor::from_array(([rows.len(), length], positions.collect::<Vec<_>>()))?;
            io.bind_input(names.position_ids.as_str(), &positions)?;
        }
        // Else the logits of the last run would be taken as the place for these, and their shape may differ.
        io.bind_output_to_device(names.logits.as_str(), &MemoryInfo::default())?;
        let outputs = self.session.run_binding_with_options(&binding.io, &self.halt.options);
        logits(&outputs.map_err(|error| self.halt.explain(error))?, &names.logits)
    }
}

impl Decoder for SharedDecoder {
    fn info(&self) -> &DecoderInfo {
        &self.info
    }

    fn stopper(&self) -> Arc<dyn Stopper> {
        Arc::clone(&self.halt) as _
    }

    fn read(&mut self, row: usize, past: usize, tokens: &[u32]) -> Result<Logits, RunError> {
        self.run(row, &[(tokens, past)])
    }

    fn step(&mut self, next: &[Next]) -> Result<Logits, RunError> {
        let rows: Vec<(&[u32], usize)> =
            next.iter().map(|next| (std::slice::from_ref(&next.token), next.past)).collect();
        if !self.mixes_rows {
            return self.run(0, &rows);
        }
        let mut all = Logits { values: Vec::new(), vocabulary: 0 };
        for (row, next) in rows.iter().enumerate() {
            let Logits { mut values, vocabulary } = self.run(row, &[*next])?;
            all.values.append(&mut values);
            all.vocabulary = vocabulary;
        }
        Ok(all)
    }

    fn swap(&mut self, one: usize, other: usize, tokens: usize) {
        self.cache.swap(one, other, tokens);
    }

    fn resize(&mut self, resize: &Resize) {
        self.bindings.clear();
        self.cache.resize(resize);
    }

    fn release(&mut self) {
        self.bindings.clear();
        // Where the system reserves no second one for a moment, the first does as well.
        if let Ok(cache) = KvCache::new(&self.tensors.caches, self.info.capacity.tokens, self.cache.layout())
        {
            self.cache = cache;
        }
    }
}
