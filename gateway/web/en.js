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
  skip: "To the content",
  pages: "Pages",

  // Login.
  logIn: "Log in",
  logOut: "Log out",
  apiKey: "API key",
  loginWhy: "Without a key this page only looks. A key lets it do what that key may.",
  needsKey: "This gateway asks for an API key.",
  keyRefused: "The key is not valid here, or its time is over.",
  keyCommand: "Make one on the machine with the authority's key:",
  keyPlace: "The key stays in this tab, and is gone when the tab is closed.",
  cancel: "Cancel",

  // States: always a word beside the shape and the colour.
  works: "works",
  noAnswer: "no answer",
  down: "down",
  left: "has left",
  revoked: "shut out",
  leaving: "is leaving",
  cordoned: "takes no new work",
  ejected: "gets no calls",
  failing: "fails",
  attention: "needs attention",
  serves: "serves",
  loading: "is loading",
  unloaded: "unloaded",
  notServed: "does not serve",

  // Now.
  allWell: "Everything works",
  connecting: "Looking for the gateway",
  /** @param {string} time */
  gatewayLost: (time) => `This gateway does not answer since ${time}`,
  gatewayLostWhy: "What you see is how it was then. The page goes on by itself when the gateway is back.",
  /** @param {number | undefined} machines @param {number} models @param {string} rate */
  summary: (machines, models, rate) =>
    `${machines === undefined ? "" : `${count(machines, "machine", "machines")}, `}${count(models, "model", "models")}, ${rate} requests a second`,
  /** @param {number} n */
  more: (n) => `and ${n} more`,
  /** @param {string} name @param {string} time */
  memberSilent: (name, time) => `${name} gives no answer since ${time}`,
  memberSilentWhy: "Others answer for it. If it stays silent, it counts as down in a few seconds.",
  /** @param {string} name @param {string} time */
  memberDown: (name, time) => `${name} is down since ${time}`,
  memberDownWhy: "Is it switched on, and in the network? Then look there:",
  /** @param {string} name */
  memberTrouble: (name) => `${name} needs a hand`,
  /** @param {string} name */
  memberEjected: (name) => `${name} gets no calls for now`,
  memberEjectedWhy: "Calls to it failed or took long. It is tried again by itself.",
  /** @param {string} name @param {string} time */
  certificateEnds: (name, time) => `The certificate of ${name} ends ${time}`,
  certificateWhy: "It is renewed by itself while the machine with the authority's key is on. Look there:",
  /** @param {string} name */
  modelMissing: (name) => `No machine serves ${name}`,
  /** @param {string} name @param {string} share */
  modelFails: (name, share) => `${name} fails: ${share} of its requests in the last minute`,
  modelFailsWhy: "The last errors are under Requests.",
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
  perSecond: "a second",
  within: "99 % within",
  errors: "errors",
  thisHour: "this hour",
  idle: "nothing to do",
  /** @param {string} name @param {number} most */
  chart: (name, most) => `Requests of ${name} in the last hour, a bar for each minute. Most in one: ${most}.`,

  // Machines.
  addMachine: "Add a machine",
  machineCount: (/** @type {number} */ n) => count(n, "machine", "machines"),
  /** @param {number} running @param {number} slots */
  busy: (running, slots) => `${running} of ${slots} busy`,
  /** @param {number} n */
  waiting: (n) => `${n} waiting`,
  runsNoModels: "forwards requests, runs no models",
  certificate: "Certificate",
  /** @param {string} time */
  ends: (time) => `ends ${time}`,
  version: "Version",
  address: "Address",
  hasAuthority: "has the authority's key",
  thisGateway: "you look at this one",
  cordon: "Take no new work",
  undrain: "Take work again",
  drain: "Shut down",
  /** @param {string} name */
  drainAsk: (name) => `${name} finishes what it has, leaves the cluster, and its process ends. Start it again there.`,
  /** @param {string} name */
  drainDo: (name) => `Shut ${name} down`,
  openPage: "Open its page",
  ownOnly: "This is done on its own page, or on that of the machine with the authority's key.",
  clockOff: (/** @type {string} */ time) => `Its clock is off by ${time}.`,
  joinWhat: "What shall it do?",
  joinNode: "Run models",
  joinGateway: "Forward requests only",
  joinName: "Its name (optional)",
  makeLine: "Make the line",
  joinPaste: "Install Lineside on the new machine, and paste this there. It works once, for 15 minutes; whoever has it can use it.",
  joinWaits: "Waiting for the machine",
  /** @param {string} name */
  joined: (name) => `${name} has joined`,
  /** @param {string} name */
  joinElsewhere: (name) => `The line is made where the authority's key is: on ${name}.`,
  joinByHand: "Or make it there by hand:",
  joinNeedsKey: "That needs a key with this right, or the address that `lineside up` prints when it starts.",

  // Models.
  filter: "Find a model",
  noMatch: "No model has this name.",
  choose: "Choose a model.",
  loadModel: "Load",
  unloadModel: "Unload",
  tryIt: "Try it",
  takes: "Takes",
  gives: "Gives",
  where: "Where",
  findings: "Findings",
  memory: "Memory",
  runsOn: "Runs on",
  threads: (/** @type {number} */ n) => count(n, "thread", "threads"),
  done: (/** @type {string} */ n) => `${n} requests since the start`,
  fromPrograms: "From a program",
  dropPicture: "Drop a picture here, or choose one",
  anotherPicture: "Another picture",
  found: (/** @type {number} */ n) => count(n, "thing found", "things found"),
  nothingFound: "Nothing found",
  took: (/** @type {string} */ time, /** @type {string} */ node) => `${time} on ${node}`,
  question: "Your question",
  send: "Ask",
  stop: "Stop",
  tokens: (/** @type {number} */ n, /** @type {string} */ rate) => `${count(n, "token", "tokens")}, ${rate} a second`,
  texts: "Texts to compare, one on each line",
  compare: "Compare",
  likeness: "How alike they are: 1 is the same, 0 has nothing in common",
  shape: "shape",
  values: "values",
  zeros: "Zeros",
  random: "Random numbers",
  typed: "These:",
  run: "Run",
  running: "Running",
  numbers: (/** @type {string} */ n) => `${n} numbers`,
  badNumbers: (/** @type {string} */ name, /** @type {number} */ is, /** @type {number} */ wants) =>
    `${name}: there are ${is} values, and its shape has room for ${wants}`,
  notNow: "It does not serve now, so there is nothing to try.",

  // Requests.
  lastErrors: "Last errors",
  lastRequests: "Last requests",
  requestsWhy: "Of this gateway: all errors, and up to ten good ones a second.",
  noErrors: "No errors since the start.",
  noRequests: "No requests yet. Try a model, and it is here.",
  /** @param {number} n */
  showAll: (n) => `Show all ${n}`,
  findRequest: "Find by id",
  notFound: "This gateway remembers no such request.",
  time: "Time",
  model: "Model",
  machine: "Machine",
  tries: "Tries",
  queue: "Waited",
  ran: "Ran",
  total: "In all",
  result: "Result",
  again: "Run again",
  picture: "Picture",

  // Jobs.
  jobsWhy: "Requests that are answered later. Results stay for a day, failures for a month.",
  noJobs: "No jobs. Any request becomes one with the header Prefer: respond-async.",
  all: "All",
  starting: "waiting",
  processing: "running",
  succeeded: "done",
  failed: "failed",
  canceled: "cancelled",
  retry: "Run again",
  created: "Handed in",
  attempts: "Tries",
  ahead: (/** @type {number} */ n) => `${n} before it`,
  missing: (/** @type {string} */ names) => `Not in the list, because they are off: ${names}`,
  noJobsHere: "This gateway takes no jobs.",
};

/** @typedef {typeof en} Texts */
export default en;
