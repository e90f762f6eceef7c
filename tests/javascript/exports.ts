// The source must provide everything that `dynamo.d.ts` declares.

import type * as declared from "../../dynamo/http/javascript/dynamo.js";
import { Client } from "../../dynamo/http/javascript/src/client.js";
import { BulkError, DynamoError } from "../../dynamo/http/javascript/src/errors.js";
import { Increment, Members } from "../../dynamo/http/javascript/src/operations.js";
import { DELETE, Write } from "../../dynamo/http/javascript/src/updates.js";

({ BulkError, Client, DELETE, DynamoError, Increment, Members, Write }) satisfies typeof declared;
