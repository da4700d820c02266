//! The changes that transformers and Sentence Transformers make to a `tokenizer.json` when they load it.

use tokenizers::{
    AddedToken, NormalizerWrapper, PostProcessorWrapper, PreTokenizerWrapper, Result, Tokenizer,
    normalizers::{BertNormalizer, Lowercase, Sequence},
    processors::template::TemplateProcessing,
};

use crate::text::files::{TOKENIZER_CONFIG_FILE, TokenName, TokenizerConfig};

/// Tokenizer classes that take the file's normalizer as it is.
const GENERIC_CLASSES: [&str; 2] = ["PreTrainedTokenizer", "TokenizersBackend"];

/// Tokenizer classes that build their special tokens from `add_bos_token` and `add_eos_token`, each with the default of
/// the former.
const DECODER_CLASSES: [(&str, bool); 5] =
    [("Llama", true), ("CodeLlama", true), ("Gemma", true), ("Cohere", true), ("GPTNeoX", false)];

pub(super) fn apply(tokenizer: &mut Tokenizer, config: &TokenizerConfig, lowercase: bool) -> Result<()> {
    let class = config.tokenizer_class.as_deref().unwrap_or_default();
    if let Some(NormalizerWrapper::BertNormalizer(own)) = tokenizer.get_normalizer()
        && !GENERIC_CLASSES.iter().any(|generic| class.starts_with(generic))
    {
        let normalizer = BertNormalizer::new(
            own.clean_text,
            config.tokenize_chinese_chars.unwrap_or(own.handle_chinese_chars),
            config.strip_accents.or(own.strip_accents),
            config.do_lower_case.unwrap_or(own.lowercase),
        );
        tokenizer.with_normalizer(Some(normalizer))?;
    }
    if lowercase {
        let steps = std::iter::once(Lowercase.into()).chain(tokenizer.get_normalizer().cloned()).collect();
        tokenizer.with_normalizer(Some(Sequence::new(steps)))?;
    }
    if let Some(add) = config.add_prefix_space {
        add_prefix_space(tokenizer, add);
    }
    tokenizer.set_encode_special_tokens(config.split_special_tokens == Some(true));
    add_tokens(tokenizer, config)?;
    match DECODER_CLASSES.iter().find(|(name, _)| class.starts_with(name)) {
        Some((_, bos)) if config.add_bos_token.or(config.add_eos_token).is_some() => {
            set_template(tokenizer, config, *bos)
        }
        _ => Ok(()),
    }
}

fn add_prefix_space(tokenizer: &mut Tokenizer, add: bool) {
    if let Some(PreTokenizerWrapper::ByteLevel(own)) = tokenizer.get_pre_tokenizer() {
        let changed = own.add_prefix_space(add);
        tokenizer.with_pre_tokenizer(Some(changed));
    }
    if let Some(PostProcessorWrapper::Roberta(own)) = tokenizer.get_post_processor() {
        let changed = own.clone().add_prefix_space(add);
        tokenizer.with_post_processor(Some(changed));
    }
}

/// Adds the tokens that the file lacks, or has with other options.
fn add_tokens(tokenizer: &mut Tokenizer, config: &TokenizerConfig) -> Result<()> {
    let known = tokenizer.get_added_tokens_decoder();
    let changed = config.added_tokens_decoder.iter().flatten().filter_map(|(id, stated)| {
        let token = AddedToken::from(stated.content.clone(), stated.special)
            .single_word(stated.single_word)
            .lstrip(stated.lstrip)
            .rstrip(stated.rstrip)
            .normalized(stated.normalized.unwrap_or(!stated.special));
        (known.get(id) != Some(&token)).then_some(token)
    });
    tokenizer.add_tokens(changed).map(drop)
}

fn set_template(tokenizer: &mut Tokenizer, config: &TokenizerConfig, bos_default: bool) -> Result<()> {
    let special = |key: &str, is_added: bool, name: &Option<TokenName>| {
        let name = name.as_ref().map(TokenName::as_str);
        match name.and_then(|name| Some((name.to_owned(), tokenizer.token_to_id(name)?))) {
            None if is_added => Err(format!("{TOKENIZER_CONFIG_FILE} has add_{key}, but no known {key}")),
            token => Ok(token.filter(|_| is_added)),
        }
    };
    let bos = special("bos_token", config.add_bos_token.unwrap_or(bos_default), &config.bos_token)?;
    let eos = special("eos_token", config.add_eos_token == Some(true), &config.eos_token)?;
    let pieces = |text: &str, type_id: u32| -> Vec<String> {
        let [bos, eos] = [&bos, &eos].map(|token| token.as_ref().map(|(name, _)| name.as_str()));
        [bos, Some(text), eos].into_iter().flatten().map(|piece| format!("{piece}:{type_id}")).collect()
    };
    let template = TemplateProcessing::builder()
        .try_single(pieces("$A", 0))?
        .try_pair([pieces("$A", 0), pieces("$B", 1)].concat())?
        .special_tokens(bos.into_iter().chain(eos).collect::<Vec<_>>())
        .build()?;
    tokenizer.with_post_processor(Some(template));
    Ok(())
}
