/** Lays out the graph in a web worker when its shape changes. Changes of state cost no layout. */
import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";
import type { Dependencies, Layout } from "./geometry.ts";

/** Returns the latest layout, which can lag behind `jobs`. At most one is computed at a time. */
export function useLayout(jobs: readonly Dependencies[]): { layout?: Layout; failed?: boolean } {
  const shape = useMemo(() => JSON.stringify(jobs, ["id", "parents"]), [jobs]);
  const worker = useMemo(() => new Worker("layout-worker.js", { type: "module" }), []);
  const [sent, setSent] = useState<string>();
  const [result, setResult] = useState<{ shape?: string; layout?: Layout; failed?: boolean }>({});
  useEffect(() => () => worker.terminate(), [worker]);
  useLayoutEffect(() => {
    if (sent === shape || sent !== result.shape) return;
    setSent(shape);
    worker.onmessage = ({ data }: MessageEvent<Layout>) => setResult({ shape, layout: data });
    worker.onerror = () => setResult({ shape, failed: true });
    worker.postMessage(shape);
  }, [worker, shape, sent, result]);
  return result;
}
