#!/usr/bin/env node
/**
 * Entry point of each program in dist/programs: `main.js` runs `main.cjs` using a V8 code cache
 * created at build time, for faster startup. A different Node release ignores the cache.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { Script } from "node:vm";

const filename = fileURLToPath(import.meta.url).replace(/js$/, "cjs");
const compiledFile = filename.replace(/cjs$/, "v8");
const script = new Script(
  // The bundler emits only ASCII.
  `(function (require, module, __filename, __dirname) {${readFileSync(filename, "latin1")}\n})`,
  { filename, cachedData: compiledCode() },
);
// Set only by the build. By exit, V8 has compiled the functions that startup needs.
if (process.env.WEIR_KEEP_COMPILED === "1") {
  process.on("exit", () => writeFileSync(compiledFile, script.createCachedData()));
}
script.runInThisContext()(createRequire(filename), { exports: {} }, filename, dirname(filename));

function compiledCode() {
  try {
    return readFileSync(compiledFile);
  } catch {
    return undefined;
  }
}
