/**
 * Controls one attempt of a task: `signal` cancels it, and `permit` guards its changes to the UFS.
 * `onStillRunning` receives a promise for each UFS call that continues after being aborted.
 */
export interface Attempt {
  readonly signal: AbortSignal;
  /** Called before each visible UFS change. Throws if the attempt may no longer proceed. */
  readonly permit: () => void;
  readonly onStillRunning: (ended: Promise<unknown>) => void;
  readonly onProgress?: ((position?: number) => void) | undefined;
  /** The masters store the checksum of an upload to a local UFS. */
  readonly reportsChecksums?: boolean | undefined;
}
