/**
 * Updates, validates and compares the UFS settings of mounts and of union mount layers. The
 * functions have no side effects, so the leader can also use them to check a command in advance.
 */
import { isAsOf } from "../../../lib/as-of.ts";
import { encryptHiddenOption } from "../../../lib/reserved-names.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import { type MountLayer, syncIntervalOption } from "../../../rpc/protocol/types/mounts.ts";
import type { Mount } from "../core/model.ts";
import { tryParseUfsUri } from "../../../lib/ufs-uri.ts";
import { validateRateLimits } from "../../../lib/ufs-rate-limits.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { validateAsOf } from "../core/as-of.ts";

/** The UFS settings of a mount. */
export type UfsSpec = Pick<Mount, "uri" | "readOnly" | "options" | "layers" | "writeLayer">;

type SingleUfs = Pick<Mount, "uri" | "readOnly" | "options">;

/** Maximum layers in a union mount. Kept small because one lookup may have to query every layer. */
const maxLayers = 16;

/** Returns the UFS settings of a `mount` command. */
export function ufsSpecOfCommand(command: CommandOf<"mount">): UfsSpec {
  const spec = ufsSpecOf(command);
  return spec.layers === undefined ? spec : { ...spec, uri: uriOfLayers(spec.layers) };
}

/** Extracts the UFS settings from a mount. */
export function ufsSpecOf({ uri, readOnly, options, layers, writeLayer }: UfsSpec): UfsSpec {
  return { uri, readOnly, options, ...(layers === undefined ? {} : { layers, writeLayer }) };
}

/** Returns the UFS settings that result from an update. */
export function ufsSpecAfter(mount: UfsSpec, command: CommandOf<"updateMount">): UfsSpec {
  const readOnly = command.readOnly ?? mount.readOnly;
  const options = optionsAfter(mount.options, command);
  const { writeLayer } = mount;
  if (mount.layers === undefined || command.layers === undefined) {
    return { ...ufsSpecOf(mount), readOnly, options };
  }
  const known = new Map(mount.layers.map((layer) => [layer.name, layer]));
  const layers = command.layers.map((change): MountLayer => {
    const before = known.get(change.name);
    return {
      name: change.name,
      uri: change.uri ?? before?.uri ?? "",
      readOnly: change.readOnly ?? before?.readOnly ?? false,
      options: optionsAfter(before?.options ?? {}, change),
    };
  });
  return { uri: uriOfLayers(layers), readOnly, options, layers, writeLayer };
}

function optionsAfter(
  before: Mount["options"],
  { set, unset }: Pick<CommandOf<"updateMount">, "set" | "unset">,
): Record<string, string> {
  const gone = new Set(unset);
  return Object.fromEntries(
    Object.entries({ ...before, ...set }).filter(([key]) => !gone.has(key)),
  );
}

/** Returns an error message if an update would make a bucket's hidden objects unreadable. */
export function validateEncryption(before: UfsSpec, after: UfsSpec): string | undefined {
  const settingOf = ({ options }: Pick<UfsSpec, "options">) =>
    options[encryptHiddenOption] ?? "true";
  const changed = (after.layers ?? [after]).find((now) =>
    (before.layers ?? [before]).some(
      (old) => old.uri === now.uri && settingOf(old) !== settingOf(now),
    ),
  );
  return (
    changed && `${encryptHiddenOption} cannot change; unmount "${changed.uri}" and mount it again`
  );
}

/** Returns an error message if the UFS settings are invalid at a cluster version. Default: the newest. */
export function validateLayers(spec: UfsSpec, version = Infinity): string | undefined {
  const { uri, readOnly, options, layers, writeLayer } = spec;
  const asOfError = validateAsOf(spec);
  if (asOfError !== undefined) return asOfError;
  if (layers === undefined)
    return validateUri(uri, readOnly, version) ?? validateRateLimits(options);
  if (layers.length < 2 || layers.length > maxLayers) {
    return `it has ${layers.length} layers, expected 2 to ${maxLayers}`;
  }
  if (Object.keys(options).some((key) => key !== syncIntervalOption)) {
    return `options other than ${syncIntervalOption} must be set per layer: expected NAME.KEY=VALUE`;
  }
  const names = layers.map(({ name }) => name);
  const bad = names.find((name) => !/^[a-z0-9-]{1,32}$/.test(name));
  if (bad !== undefined) {
    return `"${bad}" is not a valid layer name, expected 1 to 32 characters from a-z, 0-9 and "-"`;
  }
  const twice = names.find((name, index) => names.indexOf(name) !== index);
  if (twice !== undefined) return `it has two layers "${twice}"`;
  for (const layer of layers) {
    const validationError =
      validateUri(layer.uri, readOnly || layer.readOnly, version) ??
      (capabilitiesOf(layer).hasCommits ? "a repository cannot be a layer" : undefined) ??
      validateRateLimits(layer.options);
    if (validationError !== undefined) return `layer "${layer.name}": ${validationError}`;
  }
  if (readOnly && writeLayer === undefined) return undefined;
  const write = layers.find(({ name }) => name === writeLayer);
  if (write === undefined) {
    return `it has no layer "${writeLayer ?? ""}" to write to, expected one of ${names.join(", ")}`;
  }
  return write.readOnly ? `the write layer "${write.name}" is read-only` : undefined;
}

/** Returns the display URI of a union mount. */
function uriOfLayers(layers: readonly MountLayer[]): string {
  return `union://${layers.map(({ name }) => name).join("+")}`;
}

/** Returns the mount's single UFS, or one per layer. */
function ufsListOf({ uri, readOnly, options, layers }: UfsSpec): readonly SingleUfs[] {
  if (layers === undefined) return [{ uri, readOnly, options }];
  return layers.map((layer) => ({ ...layer, readOnly: readOnly || layer.readOnly }));
}

/** Returns whether the new settings add a UFS location or make one writable. */
export function widensAccess(spec: UfsSpec, before: UfsSpec): boolean {
  const known = new Set<string>();
  for (const { uri, readOnly, options } of ufsListOf(before)) {
    const index = normalizedUfsLocation(uri, options);
    known.add(`r ${index}`);
    if (!readOnly) known.add(`w ${index}`);
  }
  return ufsListOf(spec).some(
    ({ uri, readOnly, options }) =>
      !known.has(`${readOnly ? "r" : "w"} ${normalizedUfsLocation(uri, options)}`),
  );
}

/**
 * Checks whether two mounts cover overlapping UFS locations, at least one of them writable. If so,
 * returns the start of an error message, to which the caller appends the other mount.
 */
export function overlapOf(a: UfsSpec, b: UfsSpec): string | undefined {
  for (const one of ufsListOf(a)) {
    for (const other of ufsListOf(b)) {
      const overlap = overlapOfTwo(one, other);
      if (overlap !== undefined) return overlap;
    }
  }
  return undefined;
}

/** Like `overlapOf`, among the layers of one union. */
export function overlapWithin(spec: UfsSpec): string | undefined {
  const all = ufsListOf(spec);
  for (const [index, one] of all.entries()) {
    for (const other of all.slice(index + 1)) {
      const overlap = overlapOfTwo(one, other);
      if (overlap !== undefined) return overlap;
    }
  }
  return undefined;
}

function overlapOfTwo(one: SingleUfs, other: SingleUfs): string | undefined {
  // No write changes the past.
  if ((one.readOnly && other.readOnly) || isAsOf(one) || isAsOf(other)) return undefined;
  const index = normalizedUfsLocation(one.uri, one.options);
  const otherLocation = normalizedUfsLocation(other.uri, other.options);
  if (index === otherLocation) {
    return one.uri === other.uri ? `"${one.uri}" is` : `"${one.uri}" is "${other.uri}",`;
  }
  if (index.startsWith(otherLocation)) return `"${one.uri}" is inside "${other.uri}",`;
  return otherLocation.startsWith(index) ? `"${one.uri}" contains "${other.uri}",` : undefined;
}

/** Returns an error message if the URI is invalid, or must be mounted read-only. */
function validateUri(uri: string, readOnly: boolean, version: number): string | undefined {
  const address = tryParseUfsUri(uri, version);
  if (typeof address === "string") return address;
  if (readOnly || capabilitiesOf({ uri }).isWritable) return undefined;
  return `"${uri}" can only be read; use --read-only or --read-only-layer NAME`;
}

/**
 * Normalizes a UFS location so that containment is a prefix test. Does not resolve symbolic links
 * or host aliases.
 */
function normalizedUfsLocation(uri: string, options: Mount["options"]): string {
  const address = tryParseUfsUri(uri);
  if (typeof address === "string") return uri;
  if ("directory" in address) {
    return `file:/${normalizePath(address.directory.toString("latin1"))}`;
  }
  if ("repository" in address) return `${uri}/`;
  const endpoint = (options["account"] ?? options["endpoint"] ?? "")
    .toLowerCase()
    .replace(/\/$/, "");
  return `${address.scheme}:${endpoint}|${address.authority}/${normalizePath(address.prefix)}`;
}

/** Resolves "." and "..", and ends every path component with "/". */
function normalizePath(path: string): string {
  const names: string[] = [];
  for (const name of path.split("/")) {
    if (name === "..") names.pop();
    else if (name !== "" && name !== ".") names.push(`${name}/`);
  }
  return names.join("");
}
