/** Trying a language model: a conversation, with streamed responses. */

import { h } from "./dom.js";
import { ask, changed } from "./live.js";
import { run, tried } from "./trial.js";
import { formData } from "./widgets.js";
import { digits, t } from "./words.js";

/** Exchanges that are kept, and sent as context. */
const TURNS_MAX = 50;

const TOKENS_MAX = 1000;

/** @type {{model: string, turns: {question: string, answer: string}[]}} */
let conversation = { model: "", turns: [] };

/** @param {import("./live.js").Model} model */
export function chat(model) {
  if (conversation.model !== model.name) conversation = { model: model.name, turns: [] };
  const { turns } = conversation;
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    const { question } = formData(event);
    if (tried.isBusy || !question) return;
    /** @type {HTMLFormElement} */ (event.target).reset();
    write(model, question);
  };
  const messages = turns.flatMap(({ question, answer }) => [h("p", { class: "question" }, question), answer && h("p", { class: "answer" }, answer)]);
  return h(
    "form",
    { onsubmit },
    turns.length > 0 && h("div", { key: "log", class: "conversation", role: "log", tabindex: "0", "aria-label": t.conversation, "aria-busy": String(Boolean(tried.isBusy)) }, h("div", null, messages)),
    h("label", { key: "question" }, t.question, h("textarea", { name: "question", rows: 2, required: true, placeholder: t.exampleQuestion, onkeydown: sendByEnter })),
    h(
      "div",
      { key: "actions", class: "actions" },
      tried.isBusy ? h("button", { key: "stop", type: "button", class: "quiet", onclick: () => tried.stop?.abort() }, t.stop) : h("button", { key: "ask", class: "main" }, t.send),
      turns.length > 0 && h("button", { key: "new", type: "button", class: "quiet", onclick: startOver }, t.newConversation),
    ),
  );
}

/** Shift and Enter is a line break, and an input method's Enter ends its word. @param {KeyboardEvent} event */
function sendByEnter(event) {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  /** @type {HTMLTextAreaElement} */ (event.target).form?.requestSubmit();
}

function startOver() {
  conversation.turns = [];
  run(async () => {});
}

/** @param {import("./live.js").Model} model @param {string} question */
function write(model, question) {
  const { chats } = model.engine.text;
  // Chat templates want the roles in turn, so a question that got no answer is left out.
  const earlier = conversation.turns.filter(({ answer }) => answer).slice(1 - TURNS_MAX);
  const messages = [...earlier.flatMap((turn) => [{ role: "user", content: turn.question }, { role: "assistant", content: turn.answer }]), { role: "user", content: question }];
  const body = { model: model.name, stream: true, max_tokens: TOKENS_MAX, ...(chats ? { messages } : { prompt: question }) };
  const turn = { question, answer: "" };
  conversation.turns = [...earlier, turn];
  return run(async (own, signal) => {
    const response = await ask(chats ? "/v1/chat/completions" : "/v1/completions", { method: "POST", body: JSON.stringify(body), signal });
    let began = 0;
    let tokens = 0;
    for await (const event of events(response)) {
      const [choice] = event.choices ?? [];
      const piece = choice?.delta?.content ?? choice?.text;
      if (event.error) throw new Error(event.error.message);
      if (!piece) continue;
      began ||= performance.now();
      tokens += 1;
      turn.answer += piece;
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
