/**
 * The mount options that give an owner and a mode to entries for which a UFS stores none, such as the
 * objects that other programs have written to a bucket. Pure.
 */
import { capabilitiesOf } from "./ufs-capabilities.ts";

export interface DefaultRights {
  readonly uid: number;
  readonly gid: number;
  readonly fileMode: number;
  readonly directoryMode: number;
}

type Options = Readonly<Record<string, string>>;

export const bucketDefaults: DefaultRights = {
  uid: 0,
  gid: 0,
  fileMode: 0o644,
  directoryMode: 0o755,
};
export const webDefaults: DefaultRights = { uid: 0, gid: 0, fileMode: 0o444, directoryMode: 0o555 };

/** Parses a uid or gid. Returns undefined if it is missing or invalid. */
export function idOf(text: string | undefined): number | undefined {
  return /^\d{1,10}$/.test(text ?? "") && Number(text) < 2 ** 32 - 1 ? Number(text) : undefined;
}

function modeOf(text: string | undefined, max: number): number | undefined {
  const mode = /^[0-7]{3,5}$/.test(text ?? "") ? Number.parseInt(text!, 8) : Infinity;
  return mode <= max ? mode : undefined;
}

const id = { parse: idOf, expected: "a numeric id" };
const syntax = {
  uid: id,
  gid: id,
  fileMode: {
    parse: (text?: string) => modeOf(text, 0o777),
    expected: "an octal mode of at most 0777, such as 0664",
  },
  directoryMode: {
    parse: (text?: string) => modeOf(text, 0o3777),
    expected: "an octal mode of at most 3777, such as 0775",
  },
};

export const defaultRightsOptions = Object.keys(syntax) as readonly (keyof DefaultRights)[];

/** Returns an error message if one of the options has an invalid value. */
export function validateDefaultRights(options: Options): string | undefined {
  const given = givenDefaults(options);
  const bad = defaultRightsOptions.find((name) => name in options && !(name in given));
  return bad && `${bad} is "${options[bad]!}", expected ${syntax[bad].expected}`;
}

/** Returns the defaults that the options set. Invalid values are left out. */
export function givenDefaults(options: Options): Partial<DefaultRights> {
  const parsed = defaultRightsOptions.map((name) => [name, syntax[name].parse(options[name])]);
  return Object.fromEntries(
    parsed.filter(([, value]) => value !== undefined),
  ) as Partial<DefaultRights>;
}

/**
 * Returns the defaults of a mount or a layer, or undefined if its UFS stores every entry's rights. A
 * repository has none either, because the files of a data set have the rights of its root.
 */
export function defaultRightsOf(ufs: {
  readonly uri: string;
  readonly options: Options;
}): DefaultRights | undefined {
  const { ownership, hasCommits } = capabilitiesOf(ufs);
  if (hasCommits || (ownership !== "metadata" && ownership !== "none")) return undefined;
  return {
    ...(ownership === "none" ? webDefaults : bucketDefaults),
    ...givenDefaults(ufs.options),
  };
}

interface Ufs {
  readonly uri: string;
  readonly options: Options;
}

/** Returns whether a mount, or a layer of it, takes rights from the metadata of objects. */
export function storesRights(mount: Ufs & { readonly layers?: readonly Ufs[] | undefined }) {
  return (mount.layers ?? [mount]).some(
    (ufs) => capabilitiesOf(ufs).ownership === "metadata" && ufs.options["attributes"] !== "false",
  );
}

/** Returns the owner, group and mode of an entry that stores none. */
export function rightsByDefault(
  { uid, gid, fileMode, directoryMode }: DefaultRights,
  kind: string,
) {
  const mode = kind === "directory" ? directoryMode : kind === "symlink" ? 0o777 : fileMode;
  return { mode, uid, gid };
}
