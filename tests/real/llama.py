"""llama.cpp as a judge of texts: its own server, in this process."""

import xllamacpp
from harness import free_port, request

CONTEXT = 2048


class Llama:
    def __init__(self, file):
        parameters = xllamacpp.CommonParams()
        parameters.model.path = str(file)
        parameters.n_ctx, parameters.n_parallel = CONTEXT, 1
        parameters.cpuparams.n_threads = parameters.cpuparams_batch.n_threads = 1
        # As exactly as it can: by default it rounds what it keeps of a text to 16 bits.
        parameters.cache_type_k = parameters.cache_type_v = xllamacpp.ggml_type.GGML_TYPE_F32
        parameters.flash_attn_type = xllamacpp.llama_flash_attn_type.LLAMA_FLASH_ATTN_TYPE_DISABLED
        parameters.hostnames, parameters.port, parameters.offline = ["127.0.0.1"], free_port(), True
        self.port = parameters.port
        self.server = xllamacpp.Server(parameters)

    def post(self, path, document):
        response = request(f"127.0.0.1:{self.port}", "POST", path, document, {"Content-Type": "application/json"})
        assert response.status == 200, response
        return response.json()

    def tokens(self, text):
        return self.post("/tokenize", {"content": text, "add_special": True, "parse_special": True})["tokens"]

    def following(self, text, vocabulary):
        """The logarithm of each token's probability behind a text, with the token's own text; none is told where the likeliest
        token is only a part of a letter."""
        asked = {"prompt": text, "n_predict": 1, "n_probs": vocabulary, "temperature": 0, "cache_prompt": False}
        told = self.post("/completion", asked).get("completion_probabilities", [])
        return [(token["token"], token["logprob"]) for place in told[:1] for token in place["top_logprobs"]]
