/**
 * Describes every schema and RPC method that src/ exports. Fields are encoded by position, so a
 * moved or retyped field changes the format, even in a record for which samples.ts has no sample.
 */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import type { Schema } from "../../src/lib/codec/schema.ts";

const source = new URL("../../src/", import.meta.url);
const definesSchemas = /import \{[^}]*\b(struct|union|list|word)\b[^}]*\} from "[^"]*codec\/schema/;

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null;
}

function isSchema(value: unknown): value is Schema<unknown> {
  return isRecord(value) && "layout" in value && "toWire" in value;
}

function isMethod(value: unknown): boolean {
  return isRecord(value) && "name" in value && isSchema(value["request"]);
}

/** Names omit the file, so that code can move within a top-level folder. */
async function exportedSchemas(): Promise<[string, unknown][]> {
  const found = new Map<string, unknown>();
  const add = (name: string, value: unknown) => {
    assert.ok((found.get(name) ?? value) === value, `Two schemas are named ${name}`);
    found.set(name, value);
  };
  for (const file of readdirSync(source, { recursive: true, encoding: "utf8" })) {
    const url = new URL(file, source);
    if (!file.endsWith(".ts") || !definesSchemas.test(readFileSync(url, "utf8"))) continue;
    const stem = file.slice(0, -".ts".length);
    for (const [key, value] of Object.entries((await import(`../../src/${stem}.ts`)) as object)) {
      const name = `${file.split("/")[0]}.${key}`;
      if (isSchema(value) || isMethod(value)) add(name, value);
      else if (isRecord(value)) {
        const methods = Object.entries(value).filter(([, each]) => isMethod(each));
        for (const [method, each] of methods) add(`${name}.${method}`, each);
      }
    }
  }
  return [...found].sort(([a], [b]) => (a < b ? -1 : 1));
}

/**
 * Returns a line of text for each selected name. A line refers to other selected ones by name.
 * Leaves out what is marked as an addition of a format after `version`.
 */
export async function schemaLayouts(
  isSelected: (name: string) => boolean = () => true,
  version = Number.POSITIVE_INFINITY,
): Promise<Record<string, string>> {
  // Under mocha, static imports are CommonJS and get other module instances than `import()` does.
  // The marks are in the instance that the schemas were loaded with.
  const { addedIn, wordAddedIn } = await import("../../src/lib/codec/additions.ts");
  const schemas = (await exportedSchemas()).filter(([name]) => isSelected(name));
  const names = new Map(schemas.map(([name, value]) => [value, name]));
  const mention = (value: unknown): string =>
    isSchema(value) && value.layout.length === 1
      ? value.layout[0]
      : (names.get(value) ?? define(value));
  const define = (value: unknown): string => {
    if (isSchema(value)) {
      const [kind, ...parts] = value.layout;
      // A response that had no fields was `nothing`, which is shared and so cannot be extended.
      const fields = kind === "struct" ? Object.values(parts[0] as Record<string, object>) : [];
      if (fields.length > 0 && fields.every((each) => addedIn(each) > version))
        return "rpc.nothing";
      const known = parts.filter((part) => wordAddedIn(value, part as string) <= version);
      return `${kind}(${known.map(mention).join(", ")})`;
    }
    if (!isRecord(value)) return String(value);
    const isLater = ([, part]: [string, unknown]) => isRecord(part) && addedIn(part) > version;
    const all = Object.entries(value);
    // A later field before an older one moves it, and so stays visible. Variants have no position.
    const olderEnd = all.findLastIndex((entry) => !isLater(entry));
    const known = all.filter((entry, i) => !isLater(entry) || (isSchema(entry[1]) && i < olderEnd));
    return `{${known.map(([key, field]) => `${key}: ${mention(field)}`).join(", ")}}`;
  };
  return Object.fromEntries(schemas.map(([name, value]) => [name, define(value)]));
}
