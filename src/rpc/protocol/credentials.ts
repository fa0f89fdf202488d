/**
 * Which options of a store may be shown. The others are credentials: they are sealed where they are kept, and entries of the log
 * are shown to people without them.
 */
import type { ClusterSecret } from "../../lib/config/cluster-secret.ts";
import { WeirError } from "../../lib/errors.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { isSealed, openText, sealText } from "../../lib/encrypted-text.ts";
import { type Command, entryPayload } from "./commands.ts";
import { type MountLayer, syncIntervalOption } from "./namespace.ts";

type Options = Readonly<Record<string, string>>;

/** All others are taken for credentials. */
const shownOptions: ReadonlySet<string> = new Set([
  "caFile",
  "endpoint",
  "index",
  "region",
  "pathStyle",
  "profile",
  "anonymous",
  "requesterPays",
  "sse",
  "sseKmsKeyId",
  "storageClass",
  "attributes",
  syncIntervalOption,
]);

/** The options without credentials. */
export function withoutCredentials(options: Options): Record<string, string> {
  return Object.fromEntries(Object.entries(options).filter(([key]) => shownOptions.has(key)));
}

/** The bytes of an `entryPayload` with "hidden" in the place of credentials; of one without any as they are. */
export function payloadWithoutCredentials(payload: Uint8Array): Uint8Array {
  const entry = decode(entryPayload, payload, "an entry");
  let isChanged = false;
  const requests = entry.requests.map((request) => ({
    ...request,
    commands: request.commands.map((command) => {
      const shown = shownCommand(command);
      isChanged ||= shown !== command;
      return shown;
    }),
  }));
  return isChanged ? encode(entryPayload, { ...entry, requests }) : payload;
}

function shownCommand(command: Command): Command {
  return withCredentials(command, () => "hidden");
}

/** What becomes of each value that may be a credential. */
type Change = (value: string, key: string) => string;

function withCredentials(command: Command, change: Change): Command {
  if (command.kind === "bootstrap") {
    return { ...command, rootOptions: changed(command.rootOptions, change) };
  }
  if (command.kind === "mount") {
    const { layers } = command;
    const changedLayer = (layer: MountLayer) => ({
      ...layer,
      options: changed(layer.options, change),
    });
    return {
      ...command,
      options: changed(command.options, change),
      ...(layers === undefined ? {} : { layers: layers.map(changedLayer) }),
    };
  }
  if (command.kind !== "updateMount") return command;
  const layers = command.layers?.map((layer) => ({ ...layer, set: changed(layer.set, change) }));
  return {
    ...command,
    set: changed(command.set, change),
    ...(layers === undefined ? {} : { layers }),
  };
}

function changed(options: Options, change: Change): Record<string, string> {
  return Object.fromEntries(
    Object.entries(options).map(([key, value]) => [
      key,
      shownOptions.has(key) ? value : change(value, key),
    ]),
  );
}

/** The command as it is proposed: journals, metadata and backups have its credentials only for who has the secret. */
export function withSealedCredentials<C extends Command>(command: C, secret: ClusterSecret): C {
  return withCredentials(command, (value, key) => sealText(secret, value, key)) as C;
}

/**
 * The options of a store as they were given. Those from before there was a secret are in the clear.
 * @throws WeirError `PermissionDenied` for credentials that were sealed with another secret
 */
export function openedOptions(
  { uri, options }: { readonly uri: string; readonly options: Options },
  secret: ClusterSecret | undefined,
): Record<string, string> {
  const shut: string[] = [];
  const opened = changed(options, (value, key) => {
    if (!isSealed(value)) return value;
    const text = secret === undefined ? undefined : openText(secret, value, key);
    if (text === undefined) shut.push(key);
    return text ?? "";
  });
  if (shut.length === 0) return opened;
  const names = shut.map((key) => `"${key}"`).join(" and ");
  const has = secret === undefined ? "there is none here" : "this is another one";
  const anew = shut.map((key) => `--option ${key}=@env:NAME`).join(" ");
  throw new WeirError(
    "PermissionDenied",
    `Cannot use ${uri}: ${names} of its options cannot be opened: a secret of the cluster (security.secretFile) sealed them, ` +
      `and ${has}. Hint: weir fs update-mount PATH ${anew}, or the former secret`,
  );
}
