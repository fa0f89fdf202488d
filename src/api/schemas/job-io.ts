/** The schema of the time that a run or an attempt has spent in I/O. */
import * as z from "zod";
import { count } from "./fields.ts";

export const jobIo = z
  .object({
    inputMs: count.describe("Providing its inputs and checkpoint, before the program started"),
    readMs: count.describe("The part of `durationMs` in which it waited for mounted inputs"),
    outputMs: count.describe("Storing its outputs, after the program ended"),
  })
  .describe("Its time in I/O, if that was recorded");
