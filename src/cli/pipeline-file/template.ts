/** Substitutes `${params.NAME}` and `${item}` in a pipeline file, and expands `foreach`. */

/** A path of keys into the YAML document. */
export type Place = readonly PropertyKey[];

export interface ValidationError {
  readonly place: Place;
  readonly message: string;
}

type Scope = Readonly<Record<string, unknown>>;

const reference = /\$\{(\w+(?:\.[\w-]+)*)\}/g;

function isScope(value: unknown): value is Scope {
  return typeof value === "object" && value !== null;
}

/** Expands the parameter references and loops of one pipeline file, and collects the errors. */
export class Template {
  readonly errors: ValidationError[] = [];
  readonly #params: Record<string, unknown>;

  /**
   * `overrides` replace values in `params`. If the parameter is a list, the override is split at
   * commas.
   */
  constructor(params: Scope, overrides: Readonly<Record<string, string>>) {
    this.#params = { ...params };
    for (const [key, text] of Object.entries(overrides)) {
      const declared = params[key];
      if (!Object.hasOwn(params, key)) {
        const message = `"${key}" is not a parameter: declare it under "params"`;
        this.errors.push({ place: ["params"], message });
      } else if (Array.isArray(declared)) this.#params[key] = text === "" ? [] : text.split(",");
      else this.#params[key] = /^(true|false)$/.test(text) ? text === "true" : text;
    }
  }

  /** Returns `value` with the references in all of its strings replaced. */
  fill(value: unknown, place: Place, loop: Scope = {}): unknown {
    if (typeof value === "string") return this.#fillText(value, place, loop);
    // If a list element refers to a list parameter, the parameter's items take that element's
    // place.
    if (Array.isArray(value))
      return value.flatMap((each, i) => this.fill(each, [...place, i], loop));
    if (!isScope(value)) return value;
    return Object.fromEntries(
      Object.entries(value).map(([key, each]) => [key, this.fill(each, [...place, key], loop)]),
    );
  }

  /** Returns the job itself, or a job named `NAME@KEY` for each item of its `foreach`. */
  jobs(name: string, definition: unknown): { name: string; definition: unknown }[] {
    const place = ["jobs", name];
    if (!isScope(definition) || !("foreach" in definition)) {
      return [{ name, definition: this.fill(definition, place) }];
    }
    const { foreach, ...body } = definition;
    const items = this.fill(foreach, [...place, "foreach"]);
    if (!isScope(items) || (Array.isArray(items) && items.some(isScope))) {
      const message = `"${name}.foreach": expected a list of plain values, or a map`;
      this.errors.push({ place: [...place, "foreach"], message });
      return [];
    }
    return Object.entries(items).map(([index, item]) => {
      const key = Array.isArray(items) ? String(item) : index;
      return { name: `${name}@${key}`, definition: this.fill(body, place, { key, item }) };
    });
  }

  #fillText(text: string, place: Place, loop: Scope): unknown {
    const scope = { params: this.#params, ...loop };
    let whole: unknown;
    const filled = text.replace(reference, (found, path: string) => {
      const keys = path.split(".");
      // Leave references that are not pipeline variables, such as ${HOME}, for the shell to expand.
      if (path === "params" || !Object.hasOwn(scope, keys[0]!)) return found;
      const value = keys.reduce<unknown>(
        (at, key) => (isScope(at) && Object.hasOwn(at, key) ? at[key] : undefined),
        scope,
      );
      if (value === undefined || value === null) {
        this.errors.push({ place, message: `${found} has no value` });
      } else if (found === text) whole = value;
      else if (!isScope(value)) return typeof value === "string" ? value : JSON.stringify(value);
      else this.errors.push({ place, message: `${found} is a list or map, expected plain text` });
      return found;
    });
    return whole ?? filled;
  }
}
