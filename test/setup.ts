/** Settings for every test process. Mocha loads this file before the tests. */
import * as fc from "fast-check";
import { useDataThreads } from "./support/data-threads.ts";

// Without this, fast-check treats `maxLength` and `maxCommands` only as upper bounds, and its
// default size limits every generated sequence to about ten elements.
fc.configureGlobal({ defaultSizeToMaxWhenMaxSpecified: true });

// CI derives the seed from the commit, so that a second run of a commit tries the same inputs.
const seed = process.env["WEIR_PROPERTY_SEED"];
if (seed !== undefined) fc.configureGlobal({ ...fc.readConfigureGlobal(), seed: Number(seed) });

// No test asks the metadata service of the machine that it runs on.
process.env["AWS_EC2_METADATA_DISABLED"] = "true";

// Otherwise the output of a command would depend on how long it takes.
process.env["WEIR_PROGRESS"] = "0";

useDataThreads();
