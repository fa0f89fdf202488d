/** The mount options that limit the whole cluster's use of a UFS. Pure. */
import type { MountId } from "./ids.ts";
import { count, size } from "./units.ts";

export const resources = ["bytes", "requests"] as const;
export type Resource = (typeof resources)[number];

/** A program waits for `demand`. `load` includes prefetching, and `writeback` all other changes. */
export const priorities = ["demand", "load", "writeback"] as const;
export type Priority = (typeof priorities)[number];

export interface LimitId {
  readonly mount: MountId;
  /** Each layer of a union has its own limits. */
  readonly layer: string | undefined;
  readonly resource: Resource;
}

export interface RateLimit extends LimitId {
  readonly perSecond: number;
}

type Options = Readonly<Record<string, string>>;

interface Settings {
  readonly options: Options;
  readonly layers?: readonly { readonly name: string; readonly options: Options }[] | undefined;
}

const syntax = {
  // The minimum catches a forgotten unit, which would stall the mount.
  bytes: {
    option: "maxBytesPerSecond",
    unit: size,
    min: 100_000,
    expected: "a size of at least 100kB, such as 200MB, in kB, MB, GB, KiB, MiB or GiB",
  },
  requests: {
    option: "maxRequestsPerSecond",
    unit: count,
    min: 1,
    expected: "a number of at least 1, such as 500 or 3.5k",
  },
};

export const rateLimitOptions: readonly string[] = resources.map((each) => syntax[each].option);

function rateIn(options: Options, resource: Resource): number | undefined {
  const { option, unit, min } = syntax[resource];
  const text = options[option];
  const rate = text === undefined ? undefined : unit.parse(text);
  return rate !== undefined && rate >= min ? rate : undefined;
}

/** Returns an error message if the options of one UFS have an invalid limit. */
export function validateRateLimits(options: Options): string | undefined {
  for (const resource of resources) {
    const { option, expected } = syntax[resource];
    if (options[option] !== undefined && rateIn(options, resource) === undefined)
      return `"${option}" is "${options[option]}", expected ${expected}; leave it unset for no limit`;
  }
  return undefined;
}

/** Returns the valid limits of a mount and its layers. */
export function rateLimitsOf(mount: Settings & { readonly id: MountId }): RateLimit[] {
  const limits: RateLimit[] = [];
  for (const { name, options } of mount.layers ?? [{ name: undefined, options: mount.options }]) {
    for (const resource of resources) {
      const perSecond = rateIn(options, resource);
      if (perSecond !== undefined)
        limits.push({ mount: mount.id, layer: name, resource, perSecond });
    }
  }
  return limits;
}

/** Returns only the settings that affect how a UFS is opened. */
export function withoutRateLimits<T extends Settings>(settings: T): T {
  const kept = Object.entries(settings.options).filter(([key]) => !rateLimitOptions.includes(key));
  const layers = settings.layers?.map(withoutRateLimits);
  return { ...settings, options: Object.fromEntries(kept), ...(layers && { layers }) };
}
