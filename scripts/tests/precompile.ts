/**
 * Compiles the tests and the modules that they import into `dist/tests/`, file by file. Loading a
 * test file through tsx costs several seconds in every process, even with a warm cache.
 *
 * In a compiled module, `import.meta` still describes the source, so that tests find their fixtures
 * and behave as under `npx mocha`. The argument of an `import()` of a source must be a relative
 * path that spells out `.ts`.
 */
import { readdirSync, statSync } from "node:fs";
import { mkdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { dirname, join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { transform } from "esbuild";
import pMap from "p-map";
import { compiledFileOf } from "./compiled.ts";

const folders = ["src", "test", "scripts", "jepsen-like", "bench", "dashboard"];
const relativeImport = /^((?:import|export|\} from)[^"\n]*"\.[^"\n]*)\.ts";$/gm;
const dynamicImport = /(\bimport\(\s*["`]\.[^"`\n]*)\.ts\b/g;

/**
 * Compiles the files that have changed since the last call.
 * @throws Error with the position of a syntax error
 */
export async function precompile(): Promise<void> {
  const changedMs = (file: string) => statSync(file, { throwIfNoEntry: false })?.ctimeMs ?? 0;
  // The output contains absolute paths, so that of a copied or moved checkout is useless.
  const marker = compiledFileOf("scripts/tests/precompile.ts");
  if (
    changedMs(marker) > 0 &&
    !(await readFile(marker)).includes(JSON.stringify(import.meta.filename))
  ) {
    await rm("dist/tests", { recursive: true });
  }
  const ownMs = changedMs(import.meta.filename);
  const stale = folders
    .flatMap((folder) =>
      readdirSync(folder, { recursive: true, encoding: "utf8" }).map((file) => join(folder, file)),
    )
    .filter((file) => file.endsWith(".ts") && !file.endsWith(".d.ts"))
    .filter((file) => Math.max(changedMs(file), ownMs) >= changedMs(compiledFileOf(file)));
  await pMap(stale, compile, { concurrency: 16 });
}

async function compile(source: string): Promise<void> {
  const path = resolve(source);
  const { code } = await transform(await readFile(path), {
    loader: "ts",
    charset: "utf8",
    target: "node26",
    sourcefile: path,
    sourcemap: "inline",
    sourcesContent: false,
    tsconfigRaw: { compilerOptions: { verbatimModuleSyntax: true } },
    define: {
      "import.meta.url": JSON.stringify(pathToFileURL(path)),
      "import.meta.filename": JSON.stringify(path),
      "import.meta.dirname": JSON.stringify(dirname(path)),
    },
  });
  const target = compiledFileOf(source);
  // An interrupted or concurrent run must not see half a file.
  const temporary = `${target}.${process.pid}`;
  await mkdir(dirname(target), { recursive: true });
  await writeFile(
    temporary,
    code.replace(relativeImport, '$1.js";').replace(dynamicImport, "$1.js"),
  );
  await rename(temporary, target);
}
