"""Text embeddings, rerankers, classifiers and named entities, and the encoder-decoder models that are rejected."""

import shutil
import string
from pathlib import Path

import torch
import transformers
from sentence_transformers import CrossEncoder, SentenceTransformer, models

from .common import labelled, optimum, published, ranked, recipe, saved
from .detection import calibrate_scores

MINILM = "sentence-transformers/all-MiniLM-L6-v2"
XENOVA = "Xenova/all-MiniLM-L6-v2"
SHORT_TEXTS = [
    "The bearing of Press 4 is overheating.",
    "Jürgen Müller from Siemens visited the plant in São Paulo, and Zoë Smith showed him 東京 on a map 🙂.",
    "What a wonderful, clean weld!",
    "ok",
]
REPORT = (
    "Maria Garcia of Bosch replaced the spindle in Stuttgart after the night shift heard a grinding noise. "
    "The coolant was cloudy, two belts had cracks, and nobody could find the manual. "
)
RECIPE = "Whisk three eggs with sugar, fold in the flour, and bake the delicious cake for forty happy minutes. "
# About 210 tokens, with a new subject after 128. The other is beyond every limit, with a new subject after 256.
MEDIUM_TEXT = REPORT * 3 + RECIPE * 4
LONG_TEXT = REPORT * 7 + RECIPE * 16
QUERY = "Why is the bearing hot?"
DOCUMENTS = ["Lunch is served at noon.", "Bearings overheat when they lack grease.", LONG_TEXT, "The motor is warm.", RECIPE]
TINY_BERT = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
TINY_TOKENS_MAX = 64


def tiny_tokenizer(lower_case=True):
    """Spells most words letter by letter."""
    letters = string.ascii_lowercase + ("" if lower_case else string.ascii_uppercase) + string.digits
    words = "the is of a and in bearing hot weld press motor clean ##ing ##ed . , ! ? :".split()
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *letters, *(f"##{letter}" for letter in letters), *words]
    Path("vocab.txt").write_text("\n".join(dict.fromkeys(tokens)))
    return transformers.BertTokenizerFast("vocab.txt", do_lower_case=lower_case, model_max_length=TINY_TOKENS_MAX)


def tiny_bert(architecture, lower_case=True, **options):
    torch.manual_seed(1)
    tokenizer = tiny_tokenizer(lower_case)
    sizes = {"vocab_size": len(tokenizer), "max_position_embeddings": TINY_TOKENS_MAX}
    return saved(architecture(transformers.BertConfig(**TINY_BERT, **sizes, initializer_range=0.4, **options)), tokenizer)


def embedding_case(model, texts, request=None, **options):
    """The library gets each text alone and the server all at once: a vector must not depend on its batch."""
    return {"embed": {"input": texts} | (request or {}), "expected": model.encode(texts, batch_size=1, **options).tolist()}


def download(folder, name, *files):
    """A folder of the hub's cache also has the files that other recipes asked for."""
    source = Path(published(name, *files))
    shutil.copytree(source, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.safetensors", "onnx"))
    for file in files:
        (folder / file).parent.mkdir(exist_ok=True)
        shutil.copyfile(source / file, folder / file)


@recipe("text embeddings")
def minilm_optimum(folder):
    """This export does not have the model's limit of 256 tokens."""
    optimum(published(MINILM), folder, "feature-extraction", library_name="sentence_transformers")
    return [embedding_case(SentenceTransformer(published(MINILM)), [*SHORT_TEXTS, MEDIUM_TEXT])]


@recipe("text embeddings")
def minilm_saved(folder):
    SentenceTransformer(published(MINILM), backend="onnx").save_pretrained(str(folder))
    return [embedding_case(SentenceTransformer(published(MINILM)), [*SHORT_TEXTS, "", MEDIUM_TEXT, LONG_TEXT])]


@recipe("text embeddings")
def minilm_downloaded(folder):
    """The files of the maker's repository, whose tokenizer.json has a leftover limit of 128 tokens, with Xenova's graph."""
    download(folder, MINILM)
    (folder / "onnx").mkdir()
    shutil.copyfile(Path(published(XENOVA, "onnx/model.onnx"), "onnx/model.onnx"), folder / "onnx/model.onnx")
    return [embedding_case(SentenceTransformer(published(MINILM)), [*SHORT_TEXTS, MEDIUM_TEXT, LONG_TEXT])]


@recipe("text embeddings")
def minilm_xenova(folder):
    """Nor does this download have the limit of 256 tokens."""
    download(folder, XENOVA, "onnx/model.onnx")
    return [embedding_case(SentenceTransformer(published(MINILM)), [*SHORT_TEXTS, MEDIUM_TEXT])]


@recipe("text embeddings")
def minilm_quantized(folder):
    file = "model_quantized.onnx"
    download(folder, MINILM)
    shutil.copyfile(Path(published(XENOVA, f"onnx/{file}"), "onnx", file), folder / file)
    model = SentenceTransformer(str(folder), backend="onnx", model_kwargs={"file_name": file})
    # Texts of one length need no padding, so a server is most tempted to run them together.
    return [embedding_case(model, texts) for texts in ([*SHORT_TEXTS, LONG_TEXT], ["hot bearing", "cold lunch", "red car"])]


def with_prompts(folder, modules, **options):
    prompts = {"query": "Query: ", "document": "Passage of a report: "}
    SentenceTransformer(modules=modules, prompts=prompts, **options).save_pretrained("composed", create_model_card=False)
    SentenceTransformer("composed", backend="onnx").save_pretrained(str(folder), create_model_card=False)
    return SentenceTransformer("composed")


def prompt_cases(model):
    texts = [*SHORT_TEXTS, LONG_TEXT]
    return [
        embedding_case(model, texts),
        embedding_case(model, texts[:2], {"prompt_name": "query"}, prompt_name="query"),
        embedding_case(model, texts[:2], {"input_type": "search_document"}, prompt_name="document"),
    ]


@recipe("text embeddings", committed=True)
def text_embedding(folder):
    """A Dense layer, a default prompt, lower case before a cased tokenizer, and no normalisation."""
    transformer = models.Transformer(tiny_bert(transformers.BertModel, lower_case=False))
    with_prompts(folder, [transformer, models.Pooling(16), models.Dense(16, 8)], default_prompt_name="document")
    # As releases before 5 wrote it, and most published models have it.
    for root in (folder, Path("composed")):
        (root / "sentence_bert_config.json").write_text('{"max_seq_length": 48, "do_lower_case": true}\n')
    return prompt_cases(SentenceTransformer("composed"))


@recipe("text embeddings")
def qwen3_position_ids(folder):
    torch.manual_seed(1)
    tokenizer = tiny_tokenizer()
    tokenizer.padding_side, tokenizer.model_input_names = "left", ["input_ids", "attention_mask"]
    config = transformers.Qwen3Config(**TINY_BERT, vocab_size=len(tokenizer), num_key_value_heads=2, head_dim=8)
    config.initializer_range = 0.4
    transformer = models.Transformer(saved(transformers.Qwen3Model(config), tokenizer))
    model = with_prompts(folder, [transformer, models.Pooling(16, "lasttoken"), models.Normalize()])
    assert b"position_ids" in (folder / "onnx/model.onnx").read_bytes()
    return prompt_cases(model)


def cross_encoder(source, folder):
    optimum(source, folder, "text-classification", library_name="transformers")
    model = CrossEncoder(source)

    def case(activation, **options):
        ranking = model.rank(QUERY, DOCUMENTS, top_k=options.get("top_n"), activation_fn=activation)
        results = [{"index": int(item["corpus_id"]), "score": float(item["score"])} for item in ranking]
        return {"json": {"query": QUERY, "documents": DOCUMENTS} | options, "expected": {"results": results, "tokens": None}}

    return [case(torch.nn.Sigmoid()), case(torch.nn.Identity(), raw_scores=True), case(torch.nn.Sigmoid(), top_n=2)]


@recipe("reranking")
def ms_marco(folder):
    return cross_encoder(published("cross-encoder/ms-marco-MiniLM-L6-v2"), folder)


@recipe("reranking", committed=True)
def reranker(folder):
    return cross_encoder(tiny_bert(transformers.BertForSequenceClassification, num_labels=1), folder)


def text_cases(tokenizer, result):
    """Each text as plain text, one as JSON, and all in one request."""
    texts = [*SHORT_TEXTS, LONG_TEXT]
    is_cut = lambda text: len(tokenizer(text)["input_ids"]) > tokenizer.model_max_length
    results = [result(text) | ({"truncated": True} if is_cut(text) else {}) for text in texts]
    plain = "text/plain; charset=utf-8"
    return [
        *({"body": text, "content_type": plain, "expected": expected} for text, expected in zip(texts, results, strict=True)),
        {"json": {"text": texts[0]}, "expected": results[0]},
        {"json": {"texts": texts}, "expected": {"results": results}},
    ]


def text_classifier(source, folder):
    optimum(source, folder, "text-classification")
    pipeline = transformers.pipeline("text-classification", source, top_k=None, truncation=True)
    config = pipeline.model.config

    def result(text):
        scores = {config.label2id[item["label"]]: item["score"] for item in pipeline([text])[0]}
        return {"labels": ranked(scores, config.id2label)}

    pair = {"text": SHORT_TEXTS[0], "text_pair": SHORT_TEXTS[3]}
    return [*text_cases(pipeline.tokenizer, result), {"json": pair, "expected": result(pair)}]


@recipe("text classes")
def sst2(folder):
    return text_classifier(published("distilbert/distilbert-base-uncased-finetuned-sst-2-english"), folder)


@recipe("text classes", committed=True)
def text_labels(folder):
    source = tiny_bert(transformers.BertForSequenceClassification, **labelled(["mechanical", "electrical", "other"]))
    return text_classifier(source, folder)


def token_classifier(source, folder):
    optimum(source, folder, "token-classification")
    pipeline = transformers.pipeline("token-classification", source, aggregation_strategy="first")

    def entity(text, item):
        start, end = int(item["start"]), int(item["end"])
        return {"label": item["entity_group"], "score": float(item["score"]), "text": text[start:end], "start": start, "end": end}

    return text_cases(pipeline.tokenizer, lambda text: {"entities": [entity(text, item) for item in pipeline(text)]})


@recipe("named entities")
def bert_ner(folder):
    return token_classifier(published("dslim/bert-base-NER"), folder)


@recipe("named entities", committed=True)
def entities(folder):
    labels = labelled(["O", "B-PART", "I-PART", "B-PLACE", "I-PLACE"])
    source = tiny_bert(transformers.BertForTokenClassification, **labels)
    # So that every label occurs, and some entities have several words.
    model = transformers.AutoModelForTokenClassification.from_pretrained(source)
    tokens = tiny_tokenizer()(SHORT_TEXTS[0], return_tensors="pt")
    calibrate_scores([model.classifier], lambda: model(**tokens), 0.5, 0.5)
    return token_classifier(saved(model), folder)


@recipe("rejected")
def whisper(folder):
    sizes = {f"{side}_{key}": 2 for side in ("encoder", "decoder") for key in ("layers", "attention_heads", "ffn_dim")}
    model = transformers.WhisperForConditionalGeneration(transformers.WhisperConfig(d_model=8, **sizes))
    optimum(saved(model, transformers.WhisperFeatureExtractor()), folder, "automatic-speech-recognition-with-past")
    return []


@recipe("rejected")
def t5(folder):
    tokenizer = tiny_tokenizer()
    config = transformers.T5Config(len(tokenizer), d_model=8, d_kv=4, d_ff=8, num_layers=1, num_heads=2, decoder_start_token_id=0)
    optimum(saved(transformers.T5ForConditionalGeneration(config), tokenizer), folder, "text2text-generation-with-past")
    return []
