/** The state that an earlier `weir start` left, and whether the next start can use it. */
import { existsSync, readFileSync } from "node:fs";
import { dirname } from "node:path";
import type { Config } from "../../lib/config.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Layout } from "./layout.ts";
import { localConfig } from "./local-config.ts";

/**
 * Returns the configuration of the last start, if there was one.
 * @throws WeirError `ConfigInvalid` if it is damaged, or the state was moved or copied here
 */
export function savedConfig(layout: Layout): Config | undefined {
  if (!existsSync(layout.config)) return undefined;
  const config = localConfig(layout, readFileSync(layout.config, "utf8"));
  const { secretFile = layout.secret } = config.security;
  if (secretFile === layout.secret) return config;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use "${layout.state}": it was created as "${dirname(secretFile)}", and its metadata ` +
      "refers to files there. Move it back, or delete it with: weir destroy",
  );
}

/** @throws WeirError `ConfigInvalid` if `next` changes a value that the first start fixed */
export function requireCompatible(saved: Config, next: Config): void {
  const fixed = [
    ["worker.blockSizeBytes", saved.worker.blockSizeBytes, next.worker.blockSizeBytes],
    ["master.rootUri", saved.master.rootUri, next.master.rootUri],
  ] as const;
  for (const [key, was, is] of fixed) {
    if (was === is) continue;
    throw new WeirError(
      "ConfigInvalid",
      `Cannot change "${key}" of an existing cluster from ${was} to ${is}. ` +
        `Set it to ${was} in weir.yaml, or delete the cluster with: weir destroy`,
    );
  }
}
