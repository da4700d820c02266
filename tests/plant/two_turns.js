/** A conversation by Vercel's ai with its defaults. Prints each turn's text and input tokens, and the requests' inputs. */

import { createOpenAI } from "@ai-sdk/openai";
import { generateText, streamText } from "ai";

const inputs = [];
// It takes OPENAI_BASE_URL and OPENAI_API_KEY from the environment.
const model = createOpenAI({
  fetch(url, options) {
    inputs.push(JSON.parse(options.body).input);
    return fetch(url, options);
  },
})("talk");

const question = { role: "user", content: "Why?" };
const first = await generateText({ model, messages: [question] });
const second = streamText({ model, messages: [question, ...first.responseMessages, question] });
const texts = [first.text, await second.text];
console.log(JSON.stringify({ texts, tokens: [first.usage.inputTokens, (await second.usage).inputTokens], inputs }));
