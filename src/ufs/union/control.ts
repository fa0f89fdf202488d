/** Passes the control of a union operation on to its steps in the layers. */
import type { OperationControl } from "../types.ts";

/**
 * Extracts the options that cancel an operation or withdraw its permission to change the UFS, so
 * that they can be passed on to each of its steps.
 */
export function controlOf(control: OperationControl): OperationControl {
  const { signal, permit, onStillRunning, onProgress, onSpared } = control;
  return { signal, permit, onStillRunning, onProgress, onSpared };
}
