/** Entry point of a client's data thread. */
import { serveThread } from "../../lib/threads/pool.ts";
import { clientFunctions } from "./functions.ts";

serveThread(clientFunctions);
