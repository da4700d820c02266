//! Changes logits by token: `logit_bias`, then the repetition, frequency and presence penalties, in the order of llama.cpp
//! and vLLM.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use lineside_wire::Fault;
use serde::Deserialize;

use crate::request::invalid;

/// Largest presence or frequency penalty of either sign, as at OpenAI.
const PENALTY_MAX: f32 = 2.0;

/// Largest bias of either sign, as at OpenAI. Its negative bans the token.
const BIAS_MAX: f32 = 100.0;

/// The maximum number of tokens with a bias: each is visited for every generated token.
const BIASES_MAX: usize = 16_384;

/// The sampling options that travel in a prompt's document.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Penalties {
    presence_penalty: Option<f32>,
    frequency_penalty: Option<f32>,
    /// The window of the repetition penalty in tokens; -1 is all.
    repeat_last_n: Option<i64>,
    /// The biases by token ID. The keys stay strings so that the error for an invalid one can name it.
    logit_bias: Option<BTreeMap<String, f32>>,
}

impl Penalties {
    /// Checks the options for a model with this many tokens.
    ///
    /// # Errors
    /// An option is invalid. The message is for the caller.
    pub(crate) fn check(&self, vocabulary: usize) -> Result<(), Fault> {
        let within = |name: &str, value: f32, max: f32| {
            if value.abs() <= max {
                return Ok(());
            }
            Err(invalid(format!("{name} is {value}: it must be from -{max} to {max}")))
        };
        within("presence_penalty", self.presence_penalty.unwrap_or(0.0), PENALTY_MAX)?;
        within("frequency_penalty", self.frequency_penalty.unwrap_or(0.0), PENALTY_MAX)?;
        if let Some(window) = self.repeat_last_n.filter(|window| *window < -1) {
            return Err(invalid(format!(
                "repeat_last_n is {window}: it must be a number of tokens, or -1 for all"
            )));
        }
        let Some(biases) = &self.logit_bias else { return Ok(()) };
        if biases.len() > BIASES_MAX {
            return Err(invalid(format!(
                "logit_bias has {} tokens: at most {BIASES_MAX} are allowed",
                biases.len()
            )));
        }
        for (key, bias) in biases {
            let Some(token) = key.parse::<u32>().ok().filter(|token| (*token as usize) < vocabulary) else {
                let key: String = key.chars().take(64).collect();
                return Err(invalid(format!(
                    "logit_bias names the token {key:?}: this model's token ids are the numbers below \
                     {vocabulary}, and POST /tokenize gives those of a text"
                )));
            };
            within(&format!("the logit_bias of token {token}"), *bias, BIAS_MAX)?;
        }
        // Counted here because a model may have more logits than tokens, and one of those would be chosen.
        if self.biases().values().filter(|bias| bias.is_infinite()).count() == vocabulary {
            return Err(all_banned());
        }
        Ok(())
    }

    /// Uses this window for the repetition penalty unless the request specifies one.
    #[must_use]
    pub(crate) fn or_window(self, repeat_last_n: Option<i64>) -> Self {
        Self { repeat_last_n: self.repeat_last_n.or(repeat_last_n), ..self }
    }

    /// Returns the bias to add to each token's logit.
    fn biases(&self) -> BTreeMap<u32, f32> {
        let parse = |(key, bias): (&String, &f32)| {
            Some((key.parse().ok()?, if *bias <= -BIAS_MAX { f32::NEG_INFINITY } else { *bias }))
        };
        self.logit_bias.iter().flatten().filter_map(parse).collect()
    }
}

pub(super) fn all_banned() -> Fault {
    invalid(
        "logit_bias bans every token that the model, response_format and tool_choice allow next: ban fewer \
         tokens, or use a bias above -100",
    )
}

/// The penalties of one generation, with the tokens that they count.
///
/// Counts are updated token by token, so applying them visits each token id at most once, however long the context is.
#[derive(Clone, Debug)]
pub(super) struct Penalizer {
    biases: BTreeMap<u32, f32>,
    repetition: f32,
    presence: f32,
    frequency: f32,
    /// The last tokens of prompt and completion, for the repetition penalty.
    recent: Window,
    /// The completion, for the presence and frequency penalties.
    generated: Window,
}

impl Penalizer {
    /// Creates the penalizer for a completion of `prompt` that already has the `resumed` tokens.
    pub(super) fn new(repetition: f32, penalties: &Penalties, prompt: &[u32], resumed: &[u32]) -> Self {
        let presence = penalties.presence_penalty.unwrap_or(0.0);
        let frequency = penalties.frequency_penalty.unwrap_or(0.0);
        let window = penalties.repeat_last_n.and_then(|tokens| usize::try_from(tokens).ok());
        let is_repetition = (repetition - 1.0).abs() > f32::EPSILON;
        let mut recent = Window::new(if is_repetition { window.unwrap_or(usize::MAX) } else { 0 });
        prompt.iter().for_each(|token| recent.push(*token));
        let generated = Window::new(if presence == 0.0 && frequency == 0.0 { 0 } else { usize::MAX });
        let mut penalizer =
            Self { biases: penalties.biases(), repetition, presence, frequency, recent, generated };
        resumed.iter().for_each(|token| penalizer.push(*token));
        penalizer
    }

    /// Counts a generated token.
    pub(super) fn push(&mut self, token: u32) {
        self.recent.push(token);
        self.generated.push(token);
    }

    pub(super) fn has_biases(&self) -> bool {
        !self.biases.is_empty()
    }

    pub(super) fn apply(&self, logits: &mut [f32]) {
        for (token, bias) in &self.biases {
            if let Some(logit) = logits.get_mut(*token as usize) {
                *logit += bias;
            }
        }
        for token in self.recent.counts.keys() {
            if let Some(logit) = logits.get_mut(*token as usize) {
                *logit = if *logit > 0.0 { *logit / self.repetition } else { *logit * self.repetition };
            }
        }
        for (token, count) in &self.generated.counts {
            if let Some(logit) = logits.get_mut(*token as usize) {
                *logit -= *count as f32 * self.frequency + self.presence;
            }
        }
    }
}

/// How often each token occurs among the last `length` tokens.
#[derive(Clone, Debug)]
struct Window {
    length: usize,
    tokens: VecDeque<u32>,
    counts: BTreeMap<u32, u32>,
}

impl Window {
    const fn new(length: usize) -> Self {
        Self { length, tokens: VecDeque::new(), counts: BTreeMap::new() }
    }

    fn push(&mut self, token: u32) {
        if self.length == 0 {
            return;
        }
        if self.tokens.len() == self.length
            && let Some(oldest) = self.tokens.pop_front()
            && let Entry::Occupied(mut count) = self.counts.entry(oldest)
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.tokens.push_back(token);
        *self.counts.entry(token).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::sampling::{Sampler, SamplerParams};

    fn read(options: Value) -> Penalties {
        serde_json::from_value(options).unwrap()
    }

    /// Applies the penalties to the logits 4, 4, 4 and -4, with a repetition penalty of 2.
    fn applied(penalties: &Penalties, prompt: &[u32], generated: &[u32]) -> Vec<f32> {
        let mut logits = vec![4.0, 4.0, 4.0, -4.0];
        Penalizer::new(2.0, penalties, prompt, generated).apply(&mut logits);
        logits
    }

    #[test]
    fn the_repetition_penalty_covers_its_window_of_prompt_and_completion() {
        let with = |window: Value| applied(&read(json!({"repeat_last_n": window})), &[0, 1, 3], &[1, 2]);
        for all in [Value::Null, json!(-1), json!(5), json!(i64::MAX)] {
            assert_eq!(with(all), [2.0, 2.0, 2.0, -8.0]);
        }
        assert_eq!(with(json!(3)), [4.0, 2.0, 2.0, -8.0], "token 1 left the window once, and came again");
        assert_eq!(with(json!(1)), [4.0, 4.0, 2.0, -4.0]);
        assert_eq!(with(json!(0)), [4.0, 4.0, 4.0, -4.0]);
    }

    #[test]
    fn the_window_of_a_request_wins_over_the_models() {
        let with = |options| applied(&read(options).or_window(Some(1)), &[0, 1], &[]);
        assert_eq!(with(json!({})), [4.0, 2.0, 4.0, -4.0]);
        assert_eq!(with(json!({"repeat_last_n": -1})), [2.0, 2.0, 4.0, -4.0]);
    }

    #[test]
    fn presence_and_frequency_count_the_completion_only() {
        let penalties = read(json!({"presence_penalty": 0.5, "frequency_penalty": 1, "repeat_last_n": 0}));
        assert_eq!(applied(&penalties, &[0, 1], &[1, 2, 2, 2, 3]), [4.0, 2.5, 0.5, -5.5]);
    }

    #[test]
    fn the_bias_comes_first_and_the_presence_penalty_last() {
        let penalties = read(json!({"presence_penalty": 1, "logit_bias": {"0": 6, "1": -100, "2": -99}}));
        assert_eq!(applied(&penalties, &[], &[0, 1]), [4.0, f32::NEG_INFINITY, -95.0, -4.0]);
    }

    #[test]
    fn wrong_options_are_rejected_by_name() {
        let many: BTreeMap<_, _> = (0..=BIASES_MAX).map(|token| (token.to_string(), 1)).collect();
        for (options, expected) in [
            (json!({"presence_penalty": 2.5}), "presence_penalty is 2.5: it must be from -2 to 2"),
            (json!({"frequency_penalty": -3}), "frequency_penalty is -3"),
            (json!({"repeat_last_n": -2}), "repeat_last_n is -2"),
            (json!({"logit_bias": {"1": 101}}), "logit_bias of token 1 is 101"),
            (json!({"logit_bias": {"2": 1}}), "names the token \"2\""),
            (json!({"logit_bias": {"-1": 1}}), "names the token \"-1\""),
            (json!({"logit_bias": {"Hello": 1}}), "names the token \"Hello\""),
            (json!({"logit_bias": {"0": -100, "1": -100}}), "bans every token"),
            (json!({"logit_bias": many}), "at most 16384"),
        ] {
            let fault = read(options).check(2).unwrap_err();
            assert!(fault.message.contains(expected), "{fault}");
        }
        let extremes =
            json!({"presence_penalty": 2, "frequency_penalty": -2, "logit_bias": {"0": -100, "1": 100}});
        assert_eq!(read(extremes).check(2), Ok(()));
    }

    #[test]
    fn a_generation_that_fails_over_draws_the_same_tokens() {
        let params = SamplerParams { temperature: 1.0, repetition_penalty: 1.5, ..SamplerParams::default() };
        let options = json!({
            "presence_penalty": 0.7, "frequency_penalty": 0.3, "repeat_last_n": 4, "logit_bias": {"2": -100, "5": 1},
        });
        let draw = |resumed: &[u32], count: usize| {
            let mut sampler = Sampler::new(params, &read(options.clone()), 7, None, &[1, 3, 4], resumed);
            (0..count).map(|_| sampler.choose(&mut [1.0, 2.0, 9.0, -1.0, 3.0, 0.5]).token).collect::<Vec<_>>()
        };
        let all = draw(&[], 50);
        assert!(!all.contains(&2), "{all:?}");
        for at in 1..50 {
            assert_eq!(draw(&all[..at], 50 - at), all[at..], "{at}");
        }
    }
}
