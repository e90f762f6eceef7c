// The client's errors, and their conversion from responses.

const UPGRADE_NODES = "the node runs release 0.15.0; upgrade all nodes first, and then the clients";
const ADVISED_PARAMETERS =
  /\b(allow_partial|sloppy_quorum|sloppy_condition|node_confirms|as_object|max_results)\b/g;
const UNSATISFIED = /^\w+-value unsatisfied: \d+\/\d+(\n|$)/;

export const STAND_INS = "no primary of the key is reachable, so it may exist; try again later";

export class DynamoError extends Error {
  name = "DynamoError";

  /**
   * @param {string} code
   * @param {string} message
   * @param {{ status?: number, definite?: boolean, cause?: unknown }} details
   */
  constructor(code, message, { status = 0, definite = true, cause } = {}) {
    super(message, cause ? { cause } : undefined);
    this.code = code;
    this.status = status;
    this.definite = definite;
  }
}

export class BulkError extends DynamoError {
  name = "BulkError";

  /**
   * @param {unknown[]} results
   * @param {boolean} isRead
   */
  constructor(results, isRead) {
    /** @type {Map<number, DynamoError>} */
    const errors = new Map();
    results.forEach((result, index) => result instanceof DynamoError && errors.set(index, result));
    const [[index, first]] = errors;
    const hasNoEffect = (result) => result instanceof DynamoError && result.definite;
    const summary = `${errors.size} of ${results.length} keys failed`;
    super("bulk", `${summary}; key ${index}: ${first.message}`, {
      definite: isRead || results.every(hasNoEffect),
    });
    this.results = results;
    this.errors = errors;
  }
}

/**
 * Refuses a call before anything is sent.
 * @returns {asserts condition}
 */
export function check(condition, message) {
  if (!condition) throw new DynamoError("bad-request", message);
}

/** Whether another node might respond differently. */
export function isNodeFailure(error) {
  return error instanceof DynamoError && (error.status === 0 || error.status >= 500);
}

/** The error for a miss that only stand-ins have reported. */
export function unconfirmedMiss(definite = true) {
  return new DynamoError("quorum-not-met", STAND_INS, { definite });
}

/** Runs a read that needs a primary, after stand-ins have reported a miss. It fails over, or fails. */
export async function confirmMiss(readFromPrimary) {
  try {
    return await readFromPrimary();
  } catch (error) {
    if (error?.code !== "quorum-not-met") throw error;
    const message = `${STAND_INS}, or pass allowPartial to accept the stand-ins' answer`;
    throw new DynamoError(error.code, message, { status: error.status, cause: error });
  }
}

export function errorOfResponse({ status, headers, text }, isWrite) {
  const code = headers.get("X-Dynamo-Error"); // a proxy's response has none
  const isJson = code && headers.get("Content-Type")?.startsWith("application/json");
  const document = isJson ? JSON.parse(text) : { error: text.trim().slice(0, 1000) };
  const describe = (result) =>
    `${result.bucket}/${result.key ?? result.key_base64}: ${result.error}`;
  const message = document.error ?? document.results?.map(describe).join("\n"); // of a transaction
  const explanation = headers.get("X-Dynamo-Explanation");
  const stated = headers.get("X-Dynamo-Definite");
  const definite = !isWrite || (stated ? stated === "true" : status < 500);
  return errorOfResult({ status, definite, explanation, code, error: message });
}

/** Converts the result of a key that has failed within a bulk request or a range. */
export function errorOfResult({ status, definite, explanation, code, error }) {
  let message = error || `HTTP status ${status}`;
  if (UNSATISFIED.test(message)) message = inPlainWords(message, explanation, code);
  else if (explanation && !message.includes(explanation)) message += `\n${explanation}`;
  if (message.includes("support the query parameter plain_names:")) message = UPGRADE_NODES;
  const toOption = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  message = message.replace(ADVISED_PARAMETERS, toOption);
  return new DynamoError(code ?? "unavailable", message, { status, definite: Boolean(definite) });
}

/** Moves Riak's text, such as "W-value unsatisfied: 1/2", behind the cause that it stands for. */
function inPlainWords(message, explanation, code) {
  const [riakText, ...lines] = message.split("\n");
  const reason = code === "out-of-space" && lines[0];
  const text = explanation || reason || "too few replicas responded";
  const explained = text.replace(/: |$/, (colon) => ` (${riakText})${colon}`);
  return [explained, ...lines.filter((line) => line !== text)].join("\n");
}
