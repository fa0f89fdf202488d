/** Substitutes `${params.NAME}` and `${item}` in a pipeline file, and expands `foreach`. */
import { parseDocument } from "yaml";
import { isPlainValue } from "../../client/lineage/history/parameters.ts";
import { restoreText } from "./as-typed.ts";

/** A path of keys into the YAML document. */
export type KeyPath = readonly PropertyKey[];

export interface ValidationError {
  readonly keyPath: KeyPath;
  readonly message: string;
}

type Scope = Readonly<Record<string, unknown>>;

const reference = /\$\{(\w+(?:\.[\w-]+)*)\}/g;

function isScope(value: unknown): value is Scope {
  return typeof value === "object" && value !== null;
}

function valueAt(scope: Scope, keys: readonly string[]): unknown {
  return keys.reduce<unknown>(
    (at, key) => (isScope(at) && Object.hasOwn(at, key) ? at[key] : undefined),
    scope,
  );
}

/** Replaces a nested value in a copy, because YAML aliases can share the original. */
function withValue(at: unknown, [key, ...rest]: readonly string[], value: unknown): unknown {
  if (key === undefined || !isScope(at)) return value;
  const entries = Object.entries(at).map(
    ([name, each]) => [name, name === key ? withValue(each, rest, value) : each] as const,
  );
  return Array.isArray(at) ? entries.map(([, each]) => each) : Object.fromEntries(entries);
}

/** Returns undefined for a list that is not valid YAML. */
function parseOverride(text: string, declared: unknown): unknown {
  if (!Array.isArray(declared)) return /^(true|false)$/.test(text) ? text === "true" : text;
  if (!/^\[[^[\]]*\]$/.test(text)) return text === "" ? [] : text.split(",");
  // A list may also be written as in the pipeline file.
  const list = parseDocument(text, { schema: "failsafe" });
  return list.errors.length + restoreText(list).length > 0 ? undefined : list.toJS();
}

/** Expands the parameter references and loops of one pipeline file, and collects the errors. */
export class Template {
  readonly errors: ValidationError[] = [];
  #params: Scope;

  /**
   * `overrides` replace values in `params`. A key such as `train.trees` names a nested value. If the
   * parameter is a list, the override is split at commas.
   */
  constructor(params: Scope, overrides: Readonly<Record<string, string>>) {
    this.#params = params;
    for (const [key, text] of Object.entries(overrides)) {
      const keys = Object.hasOwn(params, key) ? [key] : key.split(".");
      const declared = valueAt(this.#params, keys);
      const refuse = (message: string) => this.errors.push({ keyPath: ["params"], message });
      const value = parseOverride(text, declared);
      if (declared === undefined) refuse(`"${key}" is not a parameter: declare it under "params"`);
      else if (isScope(declared) && !Array.isArray(declared)) {
        refuse(`"${key}" is a map: override one of its values, as in ${key}.NAME=VALUE`);
      } else if (value === undefined) refuse(`"${key}" is given an invalid list: quote its items`);
      else this.#params = withValue(this.#params, keys, value) as Scope;
    }
  }

  /** Returns `value` with the references in all of its strings replaced. */
  fill(value: unknown, keyPath: KeyPath, loop: Scope = {}): unknown {
    if (typeof value === "string") return this.#fillText(value, keyPath, loop);
    // If a list element refers to a list parameter, the parameter's items take that element's
    // place.
    if (Array.isArray(value))
      return value.flatMap((each, i) => this.fill(each, [...keyPath, i], loop));
    if (!isScope(value)) return value;
    return Object.fromEntries(
      Object.entries(value).map(([key, each]) => [key, this.fill(each, [...keyPath, key], loop)]),
    );
  }

  /** Returns the job itself, or a job named `NAME@KEY` for each item of its `foreach`. */
  jobs(name: string, definition: unknown): { name: string; definition: unknown }[] {
    const keyPath = ["jobs", name];
    if (!isScope(definition) || !("foreach" in definition)) {
      return [{ name, definition: this.fill(definition, keyPath) }];
    }
    const { foreach, ...body } = definition;
    const items = this.fill(foreach, [...keyPath, "foreach"]);
    if (!isScope(items) || (Array.isArray(items) && items.some(isScope))) {
      const message = `"${name}.foreach": expected a list of plain values, or a map`;
      this.errors.push({ keyPath: [...keyPath, "foreach"], message });
      return [];
    }
    return Object.entries(items).map(([index, item]) => {
      const key = Array.isArray(items) ? String(item) : index;
      return { name: `${name}@${key}`, definition: this.fill(body, keyPath, { key, item }) };
    });
  }

  /**
   * Returns the parameters to which a job's definition and the defaults refer, and those that it
   * lists, if any. A value in `env` may be a secret, so it counts only if it is a number or boolean.
   * Leaves out `foreach`, which concerns the other jobs of the loop too.
   */
  paramsOf(
    definition: unknown,
    {
      defaults,
      listed,
      keyPath,
    }: { defaults: unknown; listed: readonly string[]; keyPath: KeyPath },
  ): Record<string, string> | undefined {
    const entryOf = (name: string) => {
      const value = valueAt(this.#params, name.split("."));
      if (value === undefined || value === null) return [];
      return [[name, typeof value === "string" ? value : JSON.stringify(value)] as const];
    };
    const usedIn = (part: unknown) =>
      [...JSON.stringify(part).matchAll(reference)].flatMap(([, path = ""]) =>
        path.startsWith("params.") ? entryOf(path.slice("params.".length)) : [],
      );
    for (const name of listed.filter((each) => entryOf(each).length === 0)) {
      const message = `"${name}" is not a parameter: declare it under the file's "params"`;
      this.errors.push({ keyPath: [...keyPath, "params"], message });
    }
    const { env: sharedEnv, ...shared } = isScope(defaults) ? defaults : ({} as Scope);
    const { env, ...own } = definition as Scope;
    const used = [
      ...usedIn({ ...shared, ...own, foreach: undefined }),
      ...usedIn([sharedEnv, env]).filter(([, value]) => isPlainValue(value)),
      ...listed.flatMap(entryOf),
    ];
    return used.length === 0 ? undefined : Object.fromEntries(used);
  }

  #fillText(text: string, keyPath: KeyPath, loop: Scope): unknown {
    const scope = { params: this.#params, ...loop };
    let whole: unknown;
    const filled = text.replace(reference, (found, path: string) => {
      const keys = path.split(".");
      // Leave references that are not pipeline variables, such as ${HOME}, for the shell to expand.
      if (path === "params" || !Object.hasOwn(scope, keys[0]!)) return found;
      const value = valueAt(scope, keys);
      if (value === undefined || value === null) {
        this.errors.push({ keyPath, message: `${found} has no value` });
      } else if (found === text) whole = value;
      else if (!isScope(value)) return typeof value === "string" ? value : JSON.stringify(value);
      else this.errors.push({ keyPath, message: `${found} is a list or map, expected plain text` });
      return found;
    });
    return whole ?? filled;
  }
}
