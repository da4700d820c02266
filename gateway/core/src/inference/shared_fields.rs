//! The fields that OpenAI's completions, Triton's generate and JSON-RPC share: the sampling options of OpenAI, and the
//! extensions of llama.cpp's server, vLLM and Triton's backends.

use super::Field;

const OMIT: &str = "leave it out";
const SAMPLER: &str = "sample with temperature, top_k, top_p and min_p";
const REPETITION: &str = "use repetition_penalty, presence_penalty or frequency_penalty";
const SCHEMA: &str = "use response_format with a JSON Schema, or structured_outputs with choice";
const BAN: &str = "ban tokens with logit_bias";
const LENGTH: &str = "a response ends at the model's end token, at stop or at max_tokens";
const LOGPROBS: &str = "use logprobs with /v1/chat/completions or /v1/completions";
const TOKENS: &str = "get tokens from /tokenize";
const CHOICES: &str = "request n choices, and pick one";
const NEEDS_MESSAGES: &str = "tools need messages in place of a prompt";
const IN_MESSAGE: &str = "send an image as a part of type image_url in a message";
const NO_IMAGE: &[&str] = &["[]", r#""""#];

const TUNES: &str = "they only tune an option that is rejected";
const SCHEDULES: &str = "they only affect caching, scheduling or statistics";
const NO_TEMPLATE: &str = "no chat template is applied";

/// The fields of every generation.
pub const SHARED_FIELDS: &[Field] = &[
    Field::honoured("max_tokens"),
    Field::honoured("max_completion_tokens"),
    Field::honoured("max_new_tokens"),
    Field::honoured("n_predict"),
    Field::honoured("max_output_tokens"),
    Field::honoured("num_predict"),
    Field::honoured("temperature"),
    Field::honoured("top_k"),
    Field::honoured("top_p"),
    Field::honoured("min_p"),
    Field::honoured("seed"),
    Field::honoured("stop"),
    Field::honoured("stop_sequences"),
    Field::honoured("stop_sequence"),
    Field::honoured("presence_penalty"),
    Field::honoured("frequency_penalty"),
    Field::honoured("repetition_penalty"),
    Field::honoured("repeat_penalty"),
    Field::honoured("repeat_last_n"),
    Field::honoured("logit_bias"),
    Field::honoured("response_format"),
    Field::honoured("json_schema"),
    Field::honoured("structured_outputs"),
    Field::honoured("guided_json"),
    Field::honoured("guided_choice"),
    Field::honoured("local_only"),
    // Images outside a message
    Field::rejected("image", NO_IMAGE, IN_MESSAGE),
    Field::rejected("images", NO_IMAGE, IN_MESSAGE),
    Field::rejected("image_url", NO_IMAGE, IN_MESSAGE),
    Field::rejected("image_data", NO_IMAGE, IN_MESSAGE),
    Field::rejected("multi_modal_data", &["{}"], IN_MESSAGE),
    // OpenAI
    Field::rejected("best_of", &["0", "1"], CHOICES),
    Field::rejected("echo", &["false"], OMIT),
    Field::rejected("suffix", &[r#""""#], OMIT),
    // llama.cpp
    Field::rejected("grammar", &[r#""""#], SCHEMA),
    Field::rejected("mirostat", &["0"], SAMPLER),
    Field::rejected("typical_p", &["1", "0"], SAMPLER),
    Field::rejected("tfs_z", &["1", "0"], SAMPLER),
    Field::rejected("top_n_sigma", &["-1", "0"], SAMPLER),
    Field::rejected("xtc_probability", &["0"], SAMPLER),
    Field::rejected("dynatemp_range", &["0"], SAMPLER),
    Field::rejected("adaptive_target", &["-1"], SAMPLER),
    Field::rejected("min_keep", &["0", "1"], SAMPLER),
    Field::rejected("samplers", &["[]", r#""""#], "the order of samplers is fixed, so leave it out"),
    Field::rejected("dry_multiplier", &["0"], REPETITION),
    Field::rejected("ignore_eos", &["false"], LENGTH),
    Field::rejected("n_indent", &["0"], LENGTH),
    Field::rejected("t_max_predict_ms", &["-1", "0"], LENGTH),
    Field::rejected("n_cmpl", &["1"], "use n"),
    Field::rejected("n_probs", &["0"], LOGPROBS),
    Field::rejected("post_sampling_probs", &["false"], LOGPROBS),
    Field::rejected("lora", &["[]"], "merge the adapter into the model's weights"),
    Field::ignored("mirostat_tau", TUNES),
    Field::ignored("mirostat_eta", TUNES),
    Field::ignored("xtc_threshold", TUNES),
    Field::ignored("dynatemp_exponent", TUNES),
    Field::ignored("adaptive_decay", TUNES),
    Field::ignored("dry_base", TUNES),
    Field::ignored("dry_allowed_length", TUNES),
    Field::ignored("dry_penalty_last_n", TUNES),
    Field::ignored("dry_sequence_breakers", TUNES),
    Field::ignored("grammar_lazy", TUNES),
    Field::ignored("grammar_triggers", TUNES),
    Field::ignored("cache_prompt", SCHEDULES),
    Field::ignored("n_cache_reuse", SCHEDULES),
    Field::ignored("n_keep", SCHEDULES),
    Field::ignored("id_slot", SCHEDULES),
    Field::ignored("timings_per_token", SCHEDULES),
    Field::ignored("return_progress", SCHEDULES),
    // vLLM
    Field::rejected("guided_regex", &[r#""""#], SCHEMA),
    Field::rejected("guided_grammar", &[r#""""#], SCHEMA),
    Field::rejected("guided_whitespace_pattern", &[r#""""#], OMIT),
    Field::rejected("structural_tag", &[], SCHEMA),
    Field::rejected("use_beam_search", &["false"], CHOICES),
    Field::rejected("min_tokens", &["0"], LENGTH),
    Field::rejected("stop_token_ids", &["[]"], "put the tokens' texts into stop"),
    Field::rejected("include_stop_str_in_output", &["false"], OMIT),
    Field::rejected("skip_special_tokens", &["true"], OMIT),
    Field::rejected("truncate_prompt_tokens", &[], "shorten the prompt"),
    Field::rejected("allowed_token_ids", &[], BAN),
    Field::rejected("bad_words", &["[]", r#""""#, r#"[""]"#], BAN),
    Field::rejected("logits_processors", &["[]"], OMIT),
    Field::rejected("repetition_detection", &[], REPETITION),
    Field::rejected("prompt_embeds", &[], "send text or tokens"),
    Field::rejected("prompt_logprobs", &[], LOGPROBS),
    Field::rejected("logprob_token_ids", &[], LOGPROBS),
    Field::rejected("return_token_ids", &["false"], TOKENS),
    Field::rejected("return_tokens_as_token_ids", &["false"], TOKENS),
    Field::ignored("length_penalty", TUNES),
    Field::ignored("spaces_between_special_tokens", TUNES),
    Field::ignored("guided_decoding_backend", SCHEDULES),
    Field::ignored("cache_salt", SCHEDULES),
    Field::ignored("priority", SCHEDULES),
    // Triton's backends
    Field::rejected("sampling_parameters", &[r#""""#, r#""{}""#, "{}"], "put the options into parameters"),
    Field::rejected("exclude_input_in_output", &["true"], "a response never repeats its prompt"),
    Field::rejected("stop_words", &["[]", r#""""#, r#"[""]"#], "use stop"),
    Field::rejected("random_seed", &[], "use seed"),
    Field::rejected("min_length", &["0", "1"], LENGTH),
    Field::rejected("beam_width", &["1"], SAMPLER),
];

/// The further fields of a generation from messages.
pub const MESSAGES_FIELDS: &[Field] = &[
    Field::honoured("messages"),
    Field::honoured("tools"),
    Field::honoured("tool_choice"),
    Field::honoured("parallel_tool_calls"),
    Field::honoured("chat_template_kwargs"),
    Field::honoured("continue_final_message"),
    Field::honoured("add_generation_prompt"),
    Field::honoured("reasoning_effort"),
    Field::honoured("reasoning_format"),
    Field::honoured("reasoning"),
    Field::honoured("think"),
    Field::honoured("thinking"),
    Field::honoured("enable_thinking"),
    Field::honoured("include_reasoning"),
    Field::rejected("functions", &["[]"], "use tools"),
    Field::rejected("function_call", &[r#""none""#, r#""auto""#], "use tool_choice"),
    Field::rejected("chat_template", &[r#""""#], "put the template into the model's files"),
    Field::rejected("documents", &["[]"], "pass them in chat_template_kwargs, or in a message"),
    Field::rejected("add_special_tokens", &["false"], "the chat template adds them"),
];

/// The further fields of a generation from a plain prompt.
pub const PROMPT_FIELDS: &[Field] = &[
    Field::rejected("tools", &["[]"], NEEDS_MESSAGES),
    Field::rejected("tool_choice", &[r#""none""#, r#""auto""#], NEEDS_MESSAGES),
    Field::rejected("add_special_tokens", &["true"], "send the prompt as tokens"),
    Field::ignored("chat_template_kwargs", NO_TEMPLATE),
    Field::ignored("reasoning_effort", NO_TEMPLATE),
    Field::ignored("reasoning_format", NO_TEMPLATE),
];

/// The fields that are read or rejected in code, for every protocol.
pub(super) const READ_ELSEWHERE: &[Field] = &[
    Field::honoured("n"),
    Field::honoured("logprobs"),
    Field::honoured("top_logprobs"),
    Field::honoured("thinking_budget_tokens"),
    Field::honoured("thinking_token_budget"),
    Field::honoured("reasoning_budget_tokens"),
];

/// The members of vLLM's `structured_outputs` other than `json`, `json_object` and `choice`.
pub(super) const STRUCTURED_FIELDS: &[Field] = &[
    Field::rejected("regex", &[], SCHEMA),
    Field::rejected("grammar", &[], SCHEMA),
    Field::rejected("structural_tag", &[], SCHEMA),
    Field::rejected("whitespace_pattern", &[], OMIT),
    Field::rejected("disable_any_whitespace", &["false"], OMIT),
    Field::rejected("disable_additional_properties", &["false"], "set additionalProperties in the schema"),
];
