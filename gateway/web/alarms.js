/** Folds all that follows from one cause into one alarm: a station without its model, its camera, its PLC or its machine. Pure. */

/** @typedef {import("./health.js").Finding} Finding */
/** @typedef {{key: string, kind: string, subject?: string, models?: string[]}} Cause `subject` is the model or machine at fault. */

/** What a station's problems say, with the causes before their consequences. @type {[string, RegExp][]} */
const KINDS = [
  ["machine", /^its member (\S+) is away/],
  ["model", /^no node serves (?:version \d+ of )?its model (\S+):/],
  ["camera", /^the camera/],
  ["plc", /^(?:the PLC at|no PLC is connected|cannot listen on)/],
  ["settings", /^(?:its model|its registers|it has a region|its member|no member is called|several members)/],
  ["inactive", /^no member is active/],
  ["untaught", /^the last inspection ended with error 19:/],
  ["image", /^the last inspection ended with error 17:/],
  ["recipe", /^the last inspection ended with error 18:/],
  ["slow", /^(?:the last inspection ended with error (?:6|8|12):|a (?:trigger|part) was missed)/],
  ["error", /^(?!it goes on with its earlier settings)/],
  ["pending", /^/],
];

/** @param {string} station @param {string[]} problems @param {Map<string, string>} unserved The reason of each model. @returns {Cause} */
function causeOf(station, problems, unserved) {
  const [[kind, found]] = KINDS.flatMap(([name, pattern]) => problems.flatMap((problem) => (pattern.test(problem) ? [/** @type {const} */ ([name, pattern.exec(problem)?.[1] ?? ""])] : [])));
  if (kind === "machine") return { key: `machine/${found}`, kind, subject: found };
  if (kind !== "model") return { key: `${kind}/${station}`, kind };
  // A pipeline that does not load names the step's model that it lacks.
  const words = unserved.get(found)?.split(/[^\w.-]+/) ?? [];
  const subject = [...unserved.keys()].find((name) => name !== found && words.includes(name)) ?? found;
  return { key: `model/${subject}`, kind, subject, models: [found, subject] };
}

/** The one cause of a station's problems, in a word. @param {string[]} problems */
export const kindOf = (problems) => causeOf("", problems, new Map()).kind;

/** The same in a sentence. @param {string} station @param {string[]} problems @param {import("./en.js").Texts} t */
export function alarmOf(station, problems, t) {
  const { kind, subject = "" } = causeOf(station, problems, new Map());
  return t.alarms[kind](station, subject);
}

/**
 * @param {Finding[]} found @param {Map<string, string>} unserved The reason of each model that no machine serves.
 * @param {(model: string) => boolean} isUnloaded @param {import("./en.js").Texts} t @returns {Finding[]}
 */
export function folded(found, unserved, isUnloaded, t) {
  /** @type {Map<string, Cause & {stations: string[]}>} */
  const causes = new Map();
  const problems = found.filter((one) => one.station && one.level === "bad");
  for (const station of new Set(problems.map((one) => one.station ?? ""))) {
    const own = problems.filter((one) => one.station === station).map((one) => one.why?.replace(/^station \S+ /, "") ?? "");
    const cause = causeOf(station, own, unserved);
    const { stations = [], models = [] } = causes.get(cause.key) ?? {};
    causes.set(cause.key, { ...cause, stations: [...stations, station], models: [...models, ...(cause.models ?? [])] });
  }
  let rest = found;
  const alarms = [...causes.values()].map(({ key, kind, subject = "", models = [], stations }) => {
    /** @param {Finding} one */
    const follows = (one) => (one.station ? stations.includes(one.station) : one.covers === key || models.includes(one.model ?? ""));
    const details = rest.filter(follows).map((one) => one.why ?? one.what);
    rest = rest.filter((one) => !follows(one));
    const load = kind === "model" && isUnloaded(subject) ? subject : undefined;
    const what = t.alarms[load ? "unloaded" : kind](stations.join(", "), subject);
    return /** @type {Finding} */ ({ level: "bad", what, details: [...new Set(details)], stations, word: t.causes[kind], load, covered: models });
  });
  return [...alarms, ...rest];
}
