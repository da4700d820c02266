//! A node as the product has it: a queue for each model's sessions, whose runs share the cores equally.

use std::collections::VecDeque;

use lineside_wire::LoadReport;

use super::cluster::Machine;

/// A call or a warm-up run at a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) call: usize,
    pub(super) model: usize,
    /// The work that is left, on this node's core at full speed: as the oracle expects it, and in truth.
    pub(super) mean: f64,
    pub(super) work: f64,
    pub(super) arrived: f64,
    pub(super) started: f64,
}

pub(super) struct Node {
    pub(super) machine: Machine,
    pub(super) slowdown: f64,
    /// The most calls that it admits, or 0 for any number.
    pub(super) limit: u32,
    /// The calls that are on their way to it.
    pub(super) coming: Vec<Job>,
    queues: Vec<VecDeque<Job>>,
    running: Vec<Job>,
    advanced_to: f64,
    call_us: f64,
}

impl Node {
    pub(super) fn new(machine: &Machine) -> Self {
        Self {
            machine: machine.clone(),
            slowdown: 1.0,
            limit: 0,
            coming: Vec::new(),
            queues: vec![VecDeque::new(); machine.models.len()],
            running: Vec::new(),
            advanced_to: 0.0,
            call_us: 0.0,
        }
    }

    pub(super) fn load(&self) -> LoadReport {
        let queued = self.queues.iter().map(VecDeque::len).sum::<usize>() as u32;
        let (running, slots) = (self.running.len() as u32, self.machine.cores);
        LoadReport { running, queued, slots, limit: self.limit, call_us: self.call_us as u32 }
    }

    fn stretch(&self, runs: usize) -> f64 {
        self.slowdown * (runs as f64 / f64::from(self.machine.cores)).max(1.0)
    }

    /// Lets the runs proceed until `now`.
    pub(super) fn advance(&mut self, now: f64) {
        let done = (now - self.advanced_to) / self.stretch(self.running.len());
        for job in &mut self.running {
            (job.mean, job.work) = (job.mean - done, job.work - done);
        }
        self.advanced_to = now;
    }

    /// Returns when the next run ends, unless something changes first.
    pub(super) fn next_end(&self) -> Option<f64> {
        let work = self.running.iter().map(|job| job.work).reduce(f64::min)?;
        Some(self.advanced_to + work.max(0.0) * self.stretch(self.running.len()))
    }

    pub(super) fn has_idle_session(&self, model: usize) -> bool {
        self.running.iter().filter(|job| job.model == model).count() < self.machine.models[model].0 as usize
    }

    pub(super) fn admit(&mut self, job: Job) {
        self.queues[job.model].push_back(Job { arrived: self.advanced_to, ..job });
        self.start(job.model);
    }

    fn start(&mut self, model: usize) {
        if self.has_idle_session(model)
            && let Some(job) = self.queues[model].pop_front()
        {
            self.running.push(Job { started: self.advanced_to, ..job });
        }
    }

    /// Takes a call out of its queue, and with `aborts` ends its run too.
    pub(super) fn cancel(&mut self, call: usize, model: usize, aborts: bool) {
        self.queues[model].retain(|job| job.call != call);
        self.running.retain(|job| job.call != call || !aborts);
        self.start(model);
    }

    /// Ends the run with the least work left.
    pub(super) fn finish(&mut self) -> Job {
        let least =
            (0..self.running.len()).min_by(|a, b| self.running[*a].work.total_cmp(&self.running[*b].work));
        let job = self.running.swap_remove(least.unwrap());
        let took = self.advanced_to - job.started;
        self.call_us += (took - self.call_us) / if self.call_us == 0.0 { 1.0 } else { 16.0 };
        self.start(job.model);
        job
    }

    /// The oracle's prediction for a call that arrives after `link`, from the true queues and the true mean times.
    pub(super) fn expected_time(&self, model: usize, mean: f64, link: f64) -> f64 {
        let waiting = |model: usize| {
            self.queues[model].iter().chain(self.coming.iter().filter(move |job| job.model == model))
        };
        let running = |model| self.running.iter().filter(move |job: &&Job| job.model == model);
        let runs = self.machine.models.iter().enumerate().map(|(index, (sessions, _))| {
            (running(index).count() + waiting(index).count() + usize::from(index == model))
                .min(*sessions as usize)
        });
        let mut free_after: Vec<f64> = running(model).map(|job| job.mean.max(0.0)).collect();
        free_after.resize(self.machine.models[model].0 as usize, 0.0);
        for job in waiting(model) {
            *free_after.iter_mut().min_by(|a, b| f64::total_cmp(a, b)).unwrap() += job.mean;
        }
        let stretch = self.stretch(runs.sum());
        (free_after.into_iter().fold(f64::MAX, f64::min) * stretch).max(link) + mean * stretch
    }
}
