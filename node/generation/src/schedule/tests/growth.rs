//! Tests of growing reservations, with a fake KV cache that holds the tokens themselves.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
};

use super::*;

fn hash(value: impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    (hasher.finish() >> 33) as usize
}

/// The model: each token depends on all tokens before it.
fn next_token(tokens: &[u32]) -> u32 {
    hash(tokens) as u32
}

/// A request, and its progress.
#[derive(Default)]
struct Sequence {
    prompt: Vec<u32>,
    /// The completion's length, at which the model ends it.
    length: usize,
    generated: Vec<u32>,
    prefilled: usize,
    pauses: u32,
}

/// Drives a schedule as the worker does.
struct Driver {
    schedule: Schedule,
    layout: Layout,
    cache: Vec<Vec<u32>>,
    sequences: BTreeMap<u64, Sequence>,
    resizes: usize,
}

impl Driver {
    fn new(cache: Capacity) -> Self {
        let schedule = Schedule::new(Limits { cache, waiting: 64 });
        let layout = cache.usual();
        Self {
            schedule,
            layout,
            cache: vec![Vec::new(); layout.slots],
            sequences: BTreeMap::new(),
            resizes: 0,
        }
    }

    /// Submits a request for the whole context, of which the model generates `length` tokens.
    fn submit(&mut self, id: u64, prompt: &[u32], length: usize) {
        let completion_max = self.schedule.limits.cache.context - prompt.len();
        let request = SlotRequest {
            priority: ((hash(id) % 3) as u8).into(),
            ..slot_request(id, prompt, completion_max)
        };
        self.schedule.offer(request).unwrap();
        self.sequences.insert(id, Sequence { prompt: prompt.to_vec(), length, ..Sequence::default() });
    }

    fn iterate(&mut self) {
        let resize = self.schedule.resize_for_next();
        self.apply(resize, None);
        if let Some(chunk) = self.schedule.next_chunk() {
            let token = self.run(chunk.slot, chunk.past, &chunk.tokens);
            self.schedule.record_prefill(&chunk, Duration::from_millis(100));
            self.sequences.get_mut(&chunk.id).unwrap().prefilled += chunk.tokens.len();
            if chunk.is_last && self.emit(chunk.id, token) {
                let swap = self.schedule.start_decoding(chunk.id, token);
                self.apply(None, swap);
            }
        }
        let step = self.schedule.step().into_iter().enumerate();
        let tokens: Vec<_> =
            step.map(|(at, (id, next))| (id, self.run(at, next.past, &[next.token]))).collect();
        self.schedule.record_step();
        for (id, token) in tokens {
            if self.emit(id, token) {
                self.schedule.push_token(id, token);
            }
        }
        while let Some(Growth { id, resize, swap, .. }) = self.schedule.grow() {
            self.apply(resize, swap);
            self.sequences.get_mut(&id).unwrap().pauses += u32::from(self.paused().contains(&id));
        }
    }

    fn run(&mut self, slot: usize, past: usize, tokens: &[u32]) -> u32 {
        let slot = &mut self.cache[slot];
        assert!(past <= slot.len() && past + tokens.len() <= self.layout.slot_tokens);
        slot.truncate(past);
        slot.extend(tokens);
        next_token(slot)
    }

    /// Records a generated token, and returns whether the generation continues.
    fn emit(&mut self, id: u64, token: u32) -> bool {
        let sequence = self.sequences.get_mut(&id).unwrap();
        sequence.generated.push(token);
        let continues = sequence.generated.len() < sequence.length;
        if !continues {
            let swap = self.schedule.end(id);
            self.apply(None, swap);
        }
        continues
    }

    fn cancel(&mut self, id: u64) {
        self.sequences.remove(&id);
        let swap = self.schedule.end(id);
        self.apply(None, swap);
    }

    fn apply(&mut self, resize: Option<Resize>, swap: Option<Swap>) {
        if let Some(Resize { layout, kept }) = resize {
            assert!(layout.slots * layout.slot_tokens <= self.schedule.limits.cache.tokens);
            assert!(kept.is_sorted_by_key(|kept| kept.slot));
            assert!(kept.len() <= layout.slots && kept.iter().all(|kept| kept.tokens <= layout.slot_tokens));
            self.cache = kept.iter().map(|kept| self.cache[kept.slot][..kept.tokens].to_vec()).collect();
            self.cache.resize(layout.slots, Vec::new());
            self.layout = layout;
            self.resizes += 1;
        }
        if let Some(Swap { one, other, tokens }) = swap {
            self.cache.swap(one, other);
            self.cache[one].truncate(tokens);
            self.cache[other].truncate(tokens);
        }
    }

    fn paused(&self) -> Vec<u64> {
        self.schedule.paused().collect()
    }

    fn until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        for _ in 0..100_000 {
            if is_reached(self) {
                return;
            }
            self.iterate();
        }
        panic!("no progress: {:?}", self.schedule);
    }

    /// Runs all requests to their end, and compares each with running it alone.
    fn finish(&mut self) {
        self.until(|driver| driver.schedule.is_idle());
        for (id, sequence) in &self.sequences {
            let mut alone = sequence.prompt.clone();
            (0..sequence.length).for_each(|_| alone.push(next_token(&alone)));
            assert_eq!(sequence.generated, alone[sequence.prompt.len()..], "{id}");
        }
    }
}

/// Eight shares of 100 tokens.
const CACHE: Capacity = Capacity { slots: 8, context: 800, tokens: 800 };

#[test]
fn eight_requests_for_the_whole_context_run_together() {
    let mut driver = Driver::new(CACHE);
    (0..8).for_each(|id| driver.submit(id, &[id as u32; 70], 30));
    driver.until(|driver| driver.schedule.decoding == 8);
    driver.finish();
    assert_eq!(driver.resizes, 0);
}

#[test]
fn a_lone_request_gets_the_whole_context_in_few_layouts() {
    let mut driver = Driver::new(CACHE);
    driver.submit(0, &[1; 5], 795);
    driver.finish();
    assert_eq!((driver.resizes, driver.sequences[&0].pauses, driver.sequences[&0].prefilled), (3, 0, 5));
}

#[test]
fn a_request_that_outgrows_a_full_cache_pauses_keeps_its_prefix_and_resumes_first() {
    let mut driver = Driver::new(CACHE);
    driver.submit(0, &[0; 70], 100);
    (1..8).for_each(|id| driver.submit(id, &[id as u32; 5], 90));
    driver.until(|driver| driver.paused() == [0]);
    (8..30).for_each(|id| driver.submit(id, &[id as u32; 5], 90));
    driver.until(|driver| driver.schedule.running().any(|request| request.id >= 8));
    assert!(driver.schedule.find(0).is_some());
    assert_eq!(driver.schedule.reused_tokens(0), 0, "its own prefix does not count as cached");
    driver.finish();
    assert_eq!(driver.sequences[&0].prefilled, 70 + PREFILL_MIN);
    assert_eq!(driver.sequences.values().map(|sequence| sequence.pauses).sum::<u32>(), 1);
}

#[test]
fn every_request_ends_with_the_tokens_of_a_run_alone() {
    let mut pauses = 0;
    for seed in lineside_testing::seeds(200) {
        println!("seed {seed}");
        let mut draws = 0;
        let mut below = |bound: usize| {
            draws += 1;
            hash((seed, draws)) % bound
        };
        let cache = Capacity::new(1 + below(12), 2 + below(200), 12 + below(400));
        let mut driver = Driver::new(cache);
        for id in 0..20 {
            // Few different tokens, so that prompts share prefixes.
            let longest = 1 + below(cache.context - 1);
            let prompt = vec![below(3) as u32; 1 + below(longest)];
            driver.submit(id, &prompt, 1 + below(cache.context - prompt.len()));
            (0..below(20)).for_each(|_| driver.iterate());
            if below(8) == 0 {
                driver.cancel(driver.paused().first().copied().unwrap_or(id / 2));
            }
        }
        driver.finish();
        for Sequence { prompt, length, prefilled, pauses: own, .. } in driver.sequences.values() {
            let tokens = prompt.len() + length;
            assert!(*own <= cache.slots.ilog2() + 1 && *prefilled <= prompt.len() + 2 * tokens);
            assert!(*own == 0 || cache.usual().slot_tokens < tokens, "within its share nobody pauses");
            pauses += own;
        }
    }
    assert!(pauses > 100, "{pauses}");
}
