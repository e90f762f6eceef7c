// A client for browsers and Node.js 20 or later. `dynamo.d.ts` describes its interface.

export { Client } from "./src/client.js";
export { Increment, Members } from "./src/operations.js";
export { DELETE, Write } from "./src/updates.js";
export { BulkError, DynamoError } from "./src/errors.js";
