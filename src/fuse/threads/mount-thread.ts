/** Entry point of a mount's data thread. */
import { serveThread } from "../../lib/threads/pool.ts";
import { mountFunctions } from "./functions.ts";

serveThread(mountFunctions);
