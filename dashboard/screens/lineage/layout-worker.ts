/** The web worker that keeps graph layout, and dagre's code, off the page's thread. */
import type { Dependencies } from "./geometry.ts";
import { layOut } from "./layout.ts";

addEventListener("message", ({ data }: MessageEvent<string>) => {
  postMessage(layOut(JSON.parse(data) as Dependencies[]));
});
