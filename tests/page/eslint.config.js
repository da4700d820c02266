import { createRequire } from "node:module";

const modules = createRequire(new URL("../../target/page-modules/package.json", import.meta.url));
const { configs } = modules("@eslint/js");

const browser = `AbortSignal addEventListener atob Blob clearTimeout console document Element fetch FormData getSelection history
  HTMLElement HTMLImageElement innerHeight innerWidth Intl location navigator Node performance requestAnimationFrame scrollTo
  sessionStorage setInterval setTimeout TextDecoder URL URLSearchParams WebSocket window AbortController Image
  isSecureContext XMLHttpRequest localStorage structuredClone DOMPoint createImageBitmap OffscreenCanvas`;
const node = "WebSocket process console setTimeout URL fetch performance Buffer document window location OffscreenCanvas DataTransfer File TextDecoderStream localStorage";

const globals = (names) => Object.fromEntries(names.split(/\s+/).map((name) => [name, "readonly"]));

export default [
  configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "no-var": "error",
      "prefer-const": "error",
      // The page makes no markup out of texts, whatever they are.
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML", "write"].map((property) => ({ property })),
      ],
    },
  },
  { files: ["gateway/web/*.js"], languageOptions: { globals: globals(browser) } },
  { files: ["tests/page/*.js"], languageOptions: { globals: globals(node) } },
];
