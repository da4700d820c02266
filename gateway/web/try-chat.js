/** Trying a language model: a question, and its streamed answer. */

import { h } from "./dom.js";
import { ask, changed } from "./live.js";
import { run, textField, tried } from "./trial.js";
import { digits, t } from "./words.js";

/** @param {import("./live.js").Model} model */
export function question(model) {
  return h(
    "form",
    {
      onsubmit: (/** @type {SubmitEvent} */ event) => {
        event.preventDefault();
        const data = new FormData(/** @type {HTMLFormElement} */ (event.target));
        write(model, String(data.get("question")));
      },
    },
    textField(t.question, "question", 3, "Why do bearings wear?"),
    h("div", { class: "actions" }, tried.isBusy ? h("button", { key: "stop", type: "button", class: "quiet", onclick: () => tried.stop?.abort() }, t.stop) : h("button", { key: "ask", class: "main" }, t.send)),
    tried.answer !== undefined && h("p", { class: "answer", "aria-busy": String(Boolean(tried.isBusy)) }, tried.answer),
  );
}

/** @param {import("./live.js").Model} model @param {string} text */
function write(model, text) {
  const { chats } = model.engine.text;
  const body = { model: model.name, stream: true, max_tokens: 400, ...(chats ? { messages: [{ role: "user", content: text }] } : { prompt: text }) };
  return run(async (own, signal) => {
    own.answer = "";
    const answer = await ask(chats ? "/v1/chat/completions" : "/v1/completions", { method: "POST", body: JSON.stringify(body), signal });
    let began = 0;
    let tokens = 0;
    for await (const event of events(answer)) {
      const [choice] = event.choices ?? [];
      const piece = choice?.delta?.content ?? choice?.text;
      if (event.error) throw new Error(event.error.message);
      if (!piece) continue;
      began ||= performance.now();
      tokens += 1;
      own.answer += piece;
      own.took = t.tokens(tokens, tokens > 1 ? digits((tokens - 1) / ((performance.now() - began) / 1000)) : "–");
      changed();
    }
  });
}

/** The JSON of server-sent events, as they come. @param {Response} answer */
async function* events(answer) {
  const reader = /** @type {ReadableStream<Uint8Array>} */ (answer.body).getReader();
  const decoder = new TextDecoder();
  let text = "";
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      text += decoder.decode(value, { stream: true });
      const whole = text.split("\n\n");
      text = whole.pop() ?? "";
      for (const event of whole) {
        const data = event.replace(/^data: /, "");
        if (data.startsWith("{")) yield JSON.parse(data);
      }
    }
  } finally {
    // Whoever wants no more ends the text, too.
    reader.cancel().catch(() => {});
  }
}
