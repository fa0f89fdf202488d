/** Assembles a worker's access to the mounted UFSes, whose settings and rate limits the masters keep. */
import { systemClock } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import { discountingStarvation } from "../lib/os/cpu-starvation.ts";
import type { Monitor } from "../metrics/monitor.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { decryptedOptions } from "../rpc/protocol/credentials.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { Keyring } from "../security/keyring.ts";
import { openUfs } from "../ufs/open.ts";
import { hostBoundaryOf } from "./auth/host-boundary.ts";
import type { FindStaged } from "./block-service.ts";
import { ufsObserver } from "./metrics.ts";
import { Throttles } from "./mounts/throttles.ts";
import { UfsMounts } from "./mounts/ufs-mounts.ts";

const mountTargetsDeadlineMs = 10_000;
/** A call that is repeated loses its place in the queue. Pings detect a leader that is gone. */
const ufsTokensDeadlineMs = 600_000;
/**
 * Timeout for asking the masters where a block file was spilled to in the UFS. It is short because
 * a reader is waiting.
 */
const stagedObjectDeadlineMs = 2000;

interface UfsAccessOptions {
  readonly config: Config;
  readonly masters: MasterConnection;
  readonly keyring: Keyring | undefined;
  readonly metrics: Monitor["metrics"] | undefined;
  /** Concurrent reads and stats per local UFS. */
  readonly localInFlight: number;
  /** Aborts when the worker stops, which ends all waits for rate limits. */
  readonly signal: AbortSignal;
  readonly logger: Logger;
}

export function openUfsAccess(options: UfsAccessOptions) {
  const { config, masters, keyring, metrics, localInFlight, signal, logger } = options;
  const throttles = new Throttles(systemClock, (limit) => (request) => {
    const limits = { deadlineMs: ufsTokensDeadlineMs, idempotent: true, signal };
    return masters.call(masterApi.takeUfsTokens, { ...limit, ...request }, limits);
  });
  signal.addEventListener("abort", () => throttles.close());
  const mounts = new UfsMounts({
    throttles,
    targets: () => {
      const limits = { deadlineMs: mountTargetsDeadlineMs, idempotent: true };
      return masters.call(masterApi.mountTargets, {}, limits);
    },
    open: async (target, hiddenKey, storeClock, onRequest) =>
      openUfs({
        ...target,
        hiddenKey,
        storeClock,
        onRequest,
        boundary: hostBoundaryOf(config),
        options: decryptedOptions(target, keyring?.known ?? []),
        warn: (message) => logger.warn({ uri: target.uri }, message),
      }),
    clock: discountingStarvation(systemClock),
    localInFlight,
    observe: metrics && ufsObserver(metrics),
  });
  const findStaged: FindStaged = async (blockFile, ended) => {
    const limits = { deadlineMs: stagedObjectDeadlineMs, idempotent: true, signal: ended };
    return (await masters.call(masterApi.stagedObject, blockFile, limits)).staged;
  };
  return { throttles, mounts, findStaged };
}
