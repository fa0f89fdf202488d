/** Renders the configuration reference from the zod schema and the docstrings in its source. */
import { readFileSync } from "node:fs";
import * as z from "zod";
import { configSchema } from "../../src/lib/config/config.ts";

/** The subset of JSON Schema that the configuration uses. */
interface Schema {
  readonly type?: string | string[];
  readonly properties?: Record<string, Schema>;
  readonly required?: string[];
  readonly items?: Schema;
  readonly oneOf?: Schema[];
  readonly anyOf?: Schema[];
  readonly enum?: string[];
  readonly const?: string;
  readonly default?: unknown;
}

/** The constants that declare the element schemas of lists. */
const elementConstants: Record<string, string> = {
  masters: "masterAddress",
  tiers: "tier",
  jobGpus: "gpu",
};
/** The constants that declare sections in files of their own. */
const sectionConstants: Record<string, string> = {
  master: "masterSchema",
  worker: "workerSchema",
  "worker.nats": "natsSchema",
  "security.oidc": "oidcSchema",
};
const docstrings = new Map([
  ...readDocstrings("../../src/lib/config/config.ts"),
  ...readDocstrings("../../src/lib/config/master-config.ts"),
  ...readDocstrings("../../src/lib/config/worker-config.ts"),
  ...readDocstrings("../../src/lib/config/engine-config.ts"),
  ...readDocstrings("../../src/lib/config/nats-config.ts"),
  ...readDocstrings("../../src/lib/config/oidc-config.ts"),
]);

const introduction = `# Configuration reference

The configuration is a YAML file that needs only the keys that differ from the defaults.
[weir.yaml](../weir.yaml) is a complete example. [Durations and sizes](../guides/cli.md#durations-and-sizes)
are written as everywhere in Weir: \`30s\`, \`10GiB\`. A plain number is in the unit that ends the
key's name.

The CLI and the SDK use the first of: \`--config FILE\`, \`$WEIR_CONFIG\`, the file of a
running \`weir start\`, \`weir.yaml\`, and \`.weir/weir.yaml\`, in the
[nearest cluster directory](../guides/cli.md#finding-the-cluster).
A \`weir.yaml\` that lists no masters comes after those, and \`~/.config/weir/weir.yaml\` comes last.

The file that [\`weir cert issue client\`](../operations/users.md#add-a-user) writes is
JSON, and must stay so. Its section \`access\` holds the CA, the gateways and the user's credentials.

Environment variables override the file. A variable's name is the key in upper snake case:
\`WEIR_WORKER_JOB_SLOTS=8\` sets \`worker.jobSlots\`. Lists and \`worker.engine\` are set as a
whole, in JSON.

\`weir start\` refuses the keys that it chooses itself: the credentials, \`master.dataDir\`,
\`worker.dataDir\`, \`worker.port\`, \`worker.nats\` and \`fuse.mountPoint\`. A file that lists \`masters\`
describes another cluster, so it leaves out that file's directories and credentials, and says so.
\`--ports auto\` chooses only the ports that are not set.
`;

/** @throws Error if a key has no docstring */
export function configReference(): string {
  const schema = z.toJSONSchema(configSchema, { io: "input" }) as Schema;
  return [introduction, ...sections(schema, "", "configSchema", "## Top level")].join("\n");
}

/** Yields `["constant.key.subkey", docstring]`. Nesting is inferred from the indentation. */
function* readDocstrings(path: string): Generator<[string, string]> {
  const source = readFileSync(new URL(path, import.meta.url), "utf8");
  const declaration = /^(?:export )?const (\w+)|^( +)\/\*\*((?:(?!\*\/)[^])*)\*\/\s+(\w+):/gm;
  let stack: { name: string; depth: number }[] = [];
  for (const [, constant, indent = "", text = "", key] of source.matchAll(declaration)) {
    stack = stack.filter(({ depth }) => depth < indent.length);
    stack.push({ name: constant ?? key!, depth: indent.length });
    yield [stack.map(({ name }) => name).join("."), text.replace(/\n\s*\*/g, "").trim()];
  }
}

/** Returns the table of an object's keys, then those of its nested objects. */
function sections(schema: Schema, prefix: string, declaredIn: string, head: string): string[] {
  const rows: string[] = [];
  const nested: string[] = [];
  for (const [name, value] of Object.entries(schema.properties ?? {})) {
    const key = prefix + name;
    const text = docstrings.get(`${declaredIn}.${name}`) ?? docstrings.get(`common.${name}`);
    if (text === undefined) throw new Error(`Cannot document "${key}": add a docstring to it`);
    if (text.startsWith("@internal")) continue;
    const ownHead = `## ${key}\n\n${text}`;
    if (value.properties) {
      const declaration = sectionConstants[key] ?? `${declaredIn}.${name}`;
      nested.push(...sections(value, `${key}.`, declaration, ownHead));
    } else if (value.items?.properties) {
      const fallback = defaultText(value) && ` Default: ${defaultText(value)}`;
      const declaration = elementConstants[name] ?? name;
      nested.push(...sections(value.items, `${key}[].`, declaration, ownHead + fallback));
    } else if (value.oneOf) {
      nested.push(...variantSections(value.oneOf, key, ownHead));
    } else {
      const type = `*${quantityOf(name) ?? typeText(value)}*`;
      const required = schema.required?.includes(name) ? ", required" : "";
      const values = value.const === undefined ? value.enum : undefined;
      const unnamed = values?.some((each) => !text.includes(`\`${each}\``));
      const choices = unnamed ? ` One of \`${values!.join("`, `")}\`.` : "";
      const first = defaultText(value) || type + required;
      rows.push(`| \`${key}\` | ${first} | ${text.replaceAll("|", "\\|")}${choices} |`);
    }
  }
  return [
    `${head}\n`,
    "| Key | Default or *type* | Meaning |\n|---|---|---|",
    ...rows,
    "",
    ...nested,
  ];
}

/** Returns the keys that all kinds of an object have, then those of each kind. */
function variantSections(variants: Schema[], key: string, head: string): string[] {
  const isShared = (name: string) => docstrings.has(`common.${name}`);
  const part = (schema: Schema, keep: (name: string) => boolean): Schema => ({
    ...schema,
    properties: Object.fromEntries(
      Object.entries(schema.properties!).filter(([name]) => keep(name)),
    ),
  });
  return [
    ...sections(part(variants[0]!, isShared), `${key}.`, "common", head),
    ...variants.flatMap((variant) => {
      const kind = variant.properties!["kind"]!.const!;
      const own = part(variant, (name) => !isShared(name));
      return sections(own, `${key}.`, kind, `## ${key}: ${kind}`);
    }),
  ];
}

function quantityOf(key: string): string | undefined {
  if (key.endsWith("Ms")) return "duration";
  return /Bytes(PerSecond)?$/.test(key) ? "size" : undefined;
}

function typeText(schema: Schema): string {
  if (schema.const !== undefined) return `\`${schema.const}\``;
  if (schema.items) return `list of ${typeText(schema.items)}s`;
  return (schema.anyOf?.map(typeText) ?? [schema.type ?? "object"].flat()).join(" or ");
}

function defaultText(schema: Schema): string {
  if (schema.default === undefined) return "";
  return `\`${JSON.stringify(schema.default).replaceAll(",", ", ")}\``;
}
