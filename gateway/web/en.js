/** English, and the list of all texts: the other languages have the same names. */

/** @param {number} n @param {string} one @param {string} many */
const count = (n, one, many) => `${n} ${n === 1 ? one : many}`;

const en = {
  locale: "en",
  now: "Now",
  machines: "Machines",
  models: "Models",
  requests: "Requests",
  jobs: "Jobs",
  reference: "API reference",
  skip: "Skip to content",
  pages: "Pages",

  // Login.
  logIn: "Log in",
  logOut: "Log out",
  apiKey: "API key",
  loginWhy: "Without a key the web UI is read-only.",
  needsKey: "This gateway needs an API key.",
  keyRefused: "The key is invalid or has expired.",
  keyCommand: "Create one on the CA host:",
  keyPlace: "The key is kept until this tab is closed.",
  cancel: "Cancel",

  // States: always a word beside the shape and the colour.
  works: "healthy",
  noAnswer: "no response",
  down: "down",
  left: "left",
  revoked: "revoked",
  leaving: "draining",
  cordoned: "cordoned",
  ejected: "ejected",
  failing: "failing",
  attention: "needs attention",
  serves: "ready",
  loading: "loading",
  unloaded: "unloaded",
  notServed: "unavailable",

  // Now.
  allWell: "Everything is healthy",
  connecting: "Connecting to the gateway",
  /** @param {string} time */
  gatewayLost: (time) => `This gateway has not responded since ${time}`,
  gatewayLostWhy: "This is the last known state. The web UI reconnects automatically.",
  /** @param {number | undefined} machines @param {number} models @param {string} rate */
  summary: (machines, models, rate) =>
    `${machines === undefined ? "" : `${count(machines, "machine", "machines")}, `}${count(models, "model", "models")}, ${rate} requests per second`,
  /** @param {number} n */
  more: (n) => `and ${n} more`,
  /** @param {string} name @param {string} time */
  memberSilent: (name, time) => `${name} has not responded since ${time}`,
  memberSilentWhy: "Requests fail over to other nodes. It counts as down in a few seconds.",
  /** @param {string} name @param {string} time */
  memberDown: (name, time) => `${name} has been down since ${time}`,
  memberDownWhy: "Check its power and network, then run there:",
  /** @param {string} name */
  memberTrouble: (name) => `${name} needs attention`,
  /** @param {string} name */
  memberEjected: (name) => `${name} is temporarily ejected`,
  memberEjectedWhy: "Calls to it failed or were slow. It is retried automatically.",
  /** @param {string} name @param {string} time */
  certificateEnds: (name, time) => `The certificate of ${name} expires ${time}`,
  certificateWhy: "It is renewed automatically while the CA host is running. Run there:",
  /** @param {string} name */
  modelMissing: (name) => `No machine serves ${name}`,
  /** @param {string} name @param {string} share */
  modelFails: (name, share) => `${name} is failing: ${share} of its requests in the last minute`,
  modelFailsWhy: "Recent errors are under Requests.",
  /** @param {string} name */
  modelRejects: (name) => `Requests for ${name} are rejected`,
  /** @param {string} name */
  versionsDiffer: (name) => `Machines serve ${name} differently`,
  degraded: "The cluster is degraded",
  noModels: "No models yet",
  noModelsWhy: "Copy one to a machine; it serves within seconds:",
  noNode: "No machine runs models",
  copy: "Copy",
  copied: "Copied",
  fullScreen: "Full screen",
  leaveFullScreen: "Leave full screen",
  lastMinute: "in the last minute",
  perSecond: "per second",
  within: "p99",
  errors: "errors",
  thisHour: "this hour",
  idle: "idle",
  /** @param {string} name @param {number} most */
  chart: (name, most) => `Requests for ${name} in the last hour, per minute. Maximum: ${most}.`,

  // Machines.
  addMachine: "Add a machine",
  machineCount: (/** @type {number} */ n) => count(n, "machine", "machines"),
  /** @param {number} running @param {number} slots */
  busy: (running, slots) => `${running} of ${slots} busy`,
  /** @param {number} n */
  waiting: (n) => `${n} queued`,
  runsNoModels: "forwards requests, runs no models",
  certificate: "Certificate",
  /** @param {string} time */
  ends: (time) => `expires ${time}`,
  version: "Version",
  address: "Address",
  hasAuthority: "CA host",
  thisGateway: "this gateway",
  cordon: "Cordon",
  undrain: "Uncordon",
  drain: "Shut down",
  /** @param {string} name */
  drainAsk: (name) => `${name} drains: it finishes running requests, leaves the cluster and exits. Restart it there.`,
  /** @param {string} name */
  drainDo: (name) => `Shut ${name} down`,
  openPage: "Open its web UI",
  ownOnly: "Use its own web UI, or that of the CA host.",
  clockOff: (/** @type {string} */ time) => `Its clock is off by ${time}.`,
  joinWhat: "Role",
  joinNode: "Run models",
  joinGateway: "Forward requests only",
  joinName: "Name (optional)",
  makeLine: "Create join command",
  joinPaste: "Install Lineside on the new machine, and paste this there. Anyone who has it can use it, once, within 15 minutes.",
  joinWaits: "Waiting for the machine",
  /** @param {string} name */
  joined: (name) => `${name} has joined`,
  /** @param {string} name */
  joinElsewhere: (name) => `Create the join command on the CA host: ${name}.`,
  joinByHand: "Or run there:",
  joinNeedsKey: "This needs a key with that permission, or the login link that `lineside up` prints.",

  // Models.
  filter: "Find a model",
  noMatch: "No model has this name.",
  choose: "Choose a model.",
  loadModel: "Load",
  unloadModel: "Unload",
  tryIt: "Try it",
  takes: "Inputs",
  gives: "Outputs",
  where: "Replicas",
  findings: "Diagnostics",
  memory: "Memory",
  runsOn: "Runs on",
  threads: (/** @type {number} */ n) => count(n, "thread", "threads"),
  done: (/** @type {string} */ n) => `${n} requests since startup`,
  fromPrograms: "Code examples",
  dropPicture: "Drop an image here, or choose one",
  anotherPicture: "Another image",
  found: (/** @type {number} */ n) => count(n, "object found", "objects found"),
  nothingFound: "Nothing found",
  took: (/** @type {string} */ time, /** @type {string} */ node) => `${time} on ${node}`,
  question: "Your question",
  send: "Ask",
  stop: "Stop",
  tokens: (/** @type {number} */ n, /** @type {string} */ rate) => `${count(n, "token", "tokens")}, ${rate} per second`,
  texts: "Texts to compare, one per line",
  compare: "Compare",
  likeness: "Similarity: 1 is identical, 0 is unrelated",
  anomalyScore: "Anomaly score",
  threshold: "Threshold",
  moreBoxes: "The list is truncated: more objects were found.",
  textTruncated: "The text is too long: only its start was read.",
  yourText: "Your text",
  query: "Query",
  documents: "Documents, one per line",
  rank: "Rerank",
  rows: "Rows, as CSV or JSON",
  dropTable: "Or drop a CSV or JSON file here, or choose one",
  row: "Row",
  score: "Score",
  verdict: "Verdict",
  firstRows: (/** @type {string} */ shown, /** @type {string} */ all) => `The first ${shown} of ${all} rows`,
  shape: "shape",
  values: "values",
  zeros: "Zeros",
  random: "Random numbers",
  typed: "Custom:",
  run: "Run",
  running: "Running",
  numbers: (/** @type {string} */ n) => `${n} numbers`,
  badNumbers: (/** @type {string} */ name, /** @type {number} */ is, /** @type {number} */ wants) =>
    `${name}: got ${is} values, but its shape needs ${wants}`,
  notNow: "The model is not ready.",

  // Requests.
  lastErrors: "Recent errors",
  lastRequests: "Recent requests",
  requestsWhy: "On this gateway: all errors, and up to ten successful requests per second.",
  noErrors: "No errors since startup.",
  noRequests: "No requests yet. Try a model to see one here.",
  /** @param {number} n */
  showAll: (n) => `Show all ${n}`,
  findRequest: "Find by id",
  notFound: "This gateway has no such request.",
  time: "Time",
  model: "Model",
  machine: "Machine",
  tries: "Attempts",
  queue: "Queue time",
  ran: "Run time",
  total: "Total",
  result: "Result",
  again: "Run again",
  picture: "Image",

  // Jobs.
  jobsWhy: "Asynchronous requests. Results are kept for a day, failures for a month.",
  noJobs: "No jobs. Any request becomes one with the header Prefer: respond-async.",
  all: "All",
  starting: "queued",
  processing: "running",
  succeeded: "succeeded",
  failed: "failed",
  canceled: "cancelled",
  retry: "Retry",
  created: "Submitted",
  attempts: "Attempts",
  ahead: (/** @type {number} */ n) => `${n} ahead`,
  missing: (/** @type {string} */ names) => `Offline, so not listed: ${names}`,
  noJobsHere: "This gateway accepts no jobs.",

  // Upstreams.
  upstreams: "Upstreams",
  upstream: "Upstream",
  upstreamsWhy: "On this gateway since its start. Budgets are per day (UTC), and their limits are for the whole cluster.",
  noUpstreams: "This gateway has no upstreams or routes.",
  upstreamTrouble: "An upstream needs attention",
  state: "State",
  unused: "not used yet",
  budgetSpent: "budget spent",
  latency: "Latency",
  failures: "Failed",
  budget: "Budget today",
  unitRequests: "requests",
  unitTokens: "tokens",
  routes: "Routes",
  target: "Target",
  when: "When",
  answered: "Answered",
  disagreed: "Disagreed with the edge",
};

/** @typedef {typeof en} Texts */
export default en;
