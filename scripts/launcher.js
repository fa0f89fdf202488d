#!/usr/bin/env node
/**
 * Entry point of each program in dist/programs: `main.js` runs `main.cjs` using a V8 code cache
 * created at build time, for faster startup. A different Node release ignores the cache.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { cachedDataVersionTag, setFlagsFromString } from "node:v8";
import { Script } from "node:vm";
import { isMainThread } from "node:worker_threads";

const filename = fileURLToPath(import.meta.url).replace(/js$/, "cjs");
const compiledFile = filename.replace(/cjs$/, "v8");
const script = withReducerPostponed(
  () =>
    new Script(
      // The bundler emits only ASCII.
      `(function (require, module, __filename, __dirname) {${readFileSync(filename, "latin1")}\n})`,
      { filename, cachedData: compiledCode() },
    ),
);
// Set only by the build. By exit, V8 has compiled the functions that startup needs.
if (process.env.WEIR_KEEP_COMPILED === "1") {
  process.on("exit", () =>
    writeFileSync(
      compiledFile,
      withReducerPostponed(() => script.createCachedData()),
    ),
  );
}
script.runInThisContext()(createRequire(filename), { exports: {} }, filename, dirname(filename));

/**
 * V8's memory reducer shrinks an idle heap and discards optimized code with it, so every burst of
 * work would start cold. Only the command line can switch it off. But its timer is set when the heap
 * first grows, as the bundle loads, and can be given 23 days. The flag is then reset, because a code
 * cache, Node's own too, is valid only for the flags with which it was made.
 */
function withReducerPostponed(step) {
  if (!isMainThread) return step();
  const setDelay = (ms) => setFlagsFromString(`--gc-memory-reducer-start-delay-ms=${ms}`);
  const tag = cachedDataVersionTag();
  setDelay(2_000_000_000);
  const result = step();
  // The default depends on the release.
  for (const ms of [8000, 30_000]) if (cachedDataVersionTag() !== tag) setDelay(ms);
  return result;
}

function compiledCode() {
  try {
    return readFileSync(compiledFile);
  } catch {
    return undefined;
  }
}
