/**
 * Runs a worker, and starts it afresh within the same process after its masters were restored from a
 * backup. All that it holds in memory is then void: its own id, the mount table, the leader's term and
 * its tasks. Starting again is the one way to drop all of that, and it checks the tiers as any start does.
 */
import type { Config } from "../lib/config/config.ts";
import { toWeirError, type WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { type RunningWorker, startWorker, type WorkerOptions } from "./server.ts";

/** Like `startWorker`. The result always refers to the latest start. */
export async function runWorker(
  config: Config,
  logger: Logger,
  options: Omit<WorkerOptions, "onRestored"> = {},
): Promise<RunningWorker> {
  const { promise: failure, resolve: fail } = Promise.withResolvers<WeirError>();
  let isStopping = false;
  let restarting: Promise<void> | undefined;
  /** False between the stop of one start and the next start. */
  let isUp = true;

  const start = async (): Promise<RunningWorker> => {
    const onRestored = () => {
      if (!isStopping) restarting ??= restart().finally(() => (restarting = undefined));
    };
    const started = await startWorker(config, logger, { ...options, onRestored });
    void started.failure.then(fail);
    return started;
  };
  const restart = async (): Promise<void> => {
    logger.warn({}, "the masters were restored from a backup; restarting to rejoin them");
    try {
      // The restored masters accept no write-back from this start, so only save dirty data to disk.
      await worker.prepareStop(AbortSignal.abort()).catch((err: unknown) => {
        logger.warn({ err }, "some dirty data stays in memory");
      });
      await worker.stop();
      isUp = false;
      worker = await start();
      isUp = true;
    } catch (error) {
      fail(toWeirError(error, "Cannot restart the worker after a restore"));
    }
  };
  const stopRestarting = async () => {
    isStopping = true;
    await restarting;
  };
  /** A restore can also come before the first registration, which the restart then repeats. */
  const registered = async (): RunningWorker["registered"] => {
    const asked = worker;
    return asked.registered.catch(async (error: unknown) => {
      await restarting;
      if (worker === asked) throw error;
      return registered();
    });
  };

  let worker = await start();
  return {
    get port() {
      return worker.port;
    },
    get natsUrl() {
      return worker.natsUrl;
    },
    get registered() {
      return registered();
    },
    uuid: worker.uuid,
    failure,
    checkRoot: () => worker.checkRoot(),
    hangs: () => worker.hangs(),
    prepareStop: async (skipWriteback) => {
      await stopRestarting();
      if (isUp) await worker.prepareStop(skipWriteback);
    },
    stop: async () => {
      await stopRestarting();
      await worker.stop();
    },
  };
}
