/**
 * Shows the start of a file as text or a table, or a whole image.
 *
 * 1. Content enters the page only as text nodes and as pixels on a canvas.
 * 2. The page holds no URL of the content. A user could open an SVG's `blob:` URL in a new tab,
 *    where it would be a document with the dashboard's origin.
 */
import "./preview.css";
import { Eye, Maximize2 } from "lucide-preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type { FileInfo } from "../../../src/api/schemas/files.ts";
import { Dialog } from "../../components/actions.tsx";
import { Segmented } from "../../components/inputs.tsx";
import { Loaded } from "../../components/status.tsx";
import { send } from "../../lib/api.ts";
import { formatBytes, formatCount, plural } from "../../lib/format.ts";
import { printable } from "../../lib/names.ts";
import { usePoll } from "../../lib/poll.ts";
import {
  gridOf,
  maxImageBytes,
  maxTextBytes,
  textOf,
  type View,
  viewOf,
} from "./preview-content.ts";

/** A small file can describe an image that takes gigabytes to decode. */
const maxPixels = 64_000_000;
const maxCanvasSidePx = 2048;
const labels = { table: "Table", image: "Image" };

type Content =
  | { readonly image: HTMLImageElement }
  | { readonly text: string; readonly isComplete: boolean }
  | { readonly refusal: string };

export function Preview({ file }: { file: FileInfo }) {
  const suggested = viewOf(file.name);
  // Reading caches data and can start a recovery, so a file of an unknown type waits for a click.
  const [view, setView] = useState(suggested);
  const [isExpanded, setExpanded] = useState(false);
  const content = usePoll<Content>(
    view && `${view === "image"} ${file.etag}`,
    async (signal, last) => last ?? (view === "image" ? loadImage : loadText)(file, signal),
    0,
  );
  if (view === undefined) {
    return (
      <button onClick={() => setView("text")}>
        <Eye /> Preview as text
      </button>
    );
  }
  const body = (
    <Loaded resource={content}>
      {(loaded) => {
        if ("refusal" in loaded) return <p class="preview-frame muted">{loaded.refusal}</p>;
        if ("image" in loaded) return <Picture image={loaded.image} name={file.name} />;
        return view === "table" ? <Rows {...loaded} /> : <Text {...loaded} size={file.size} />;
      }}
    </Loaded>
  );
  return (
    <div class="preview stack tight inspector-group">
      <div class="row between">
        <h3>Preview</h3>
        <div class="row">
          {(suggested === "table" || suggested === "image") && (
            <Segmented
              label="Preview as"
              options={{ [suggested]: labels[suggested], text: "Text" } as Record<View, string>}
              value={view}
              onChange={setView}
            />
          )}
          <button
            class="quiet"
            aria-label="Expand"
            title="Expand"
            onClick={() => setExpanded(true)}
          >
            <Maximize2 />
          </button>
        </div>
      </div>
      {body}
      {isExpanded && (
        <Dialog wide title={printable(file.name)} onClose={() => setExpanded(false)}>
          <div class="stack tight">{body}</div>
        </Dialog>
      )}
    </div>
  );
}

function Text({ text, isComplete, size }: { text: string; isComplete: boolean; size: number }) {
  return (
    <>
      <pre class="preview-frame" role="group" aria-label="File content" tabIndex={0}>
        {text}
      </pre>
      {!isComplete && (
        <p class="muted small">
          The first {formatBytes(maxTextBytes)} of {formatBytes(size)}
        </p>
      )}
    </>
  );
}

function Rows({ text, isComplete }: { text: string; isComplete: boolean }) {
  return useMemo(() => {
    const { header, rows, hasMoreRows, hiddenColumns } = gridOf(text, isComplete);
    const kinds = header.map((_, i) =>
      rows.every((row) => !Number.isNaN(Number(row[i]))) ? "number" : undefined,
    );
    return (
      <>
        <div class="preview-frame" role="group" aria-label="File content" tabIndex={0}>
          <table>
            <thead>
              <tr>
                {header.map((title, i) =>
                  title === "" ? (
                    <td />
                  ) : (
                    <th scope="col" class={kinds[i]}>
                      {printable(title)}
                    </th>
                  ),
                )}
              </tr>
            </thead>
            <tbody>
              {rows.map((row) => (
                <tr>
                  {row.map((cell, i) => (
                    <td class={kinds[i]}>{printable(cell)}</td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
        <p class="muted small">
          {hasMoreRows && "The first "}
          {plural(rows.length, "row")}, {formatCount(header.length)}
          {hiddenColumns > 0 && ` of ${formatCount(header.length + hiddenColumns)}`}{" "}
          {header.length === 1 ? "column" : "columns"}
        </p>
      </>
    );
  }, [text, isComplete]);
}

function Picture({ image, name }: { image: HTMLImageElement; name: string }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const { naturalWidth, naturalHeight } = image;
  const scale = Math.min(
    isSvg(name) ? 4 : 1,
    maxCanvasSidePx / Math.max(naturalWidth, naturalHeight),
  );
  const [width, height] = [Math.ceil(naturalWidth * scale), Math.ceil(naturalHeight * scale)];
  useLayoutEffect(() => {
    Object.assign(canvas.current!, { width, height })
      .getContext("2d")!
      .drawImage(image, 0, 0, width, height);
  }, [image]);
  return (
    <>
      <div class="preview-frame picture">
        <canvas ref={canvas} role="img" aria-label={printable(name)} />
      </div>
      <p class="muted small">
        {formatCount(naturalWidth)} × {formatCount(naturalHeight)} pixels
      </p>
    </>
  );
}

function isSvg(name: string): boolean {
  return /\.svg$/i.test(name);
}

async function loadText({ path, size }: FileInfo, signal: AbortSignal): Promise<Content> {
  const start = await readStart(path, maxTextBytes, signal);
  const isComplete = start.size < maxTextBytes || size === maxTextBytes;
  const text = textOf(new Uint8Array(await start.arrayBuffer()), isComplete);
  return text === undefined ? { refusal: "This file is not text." } : { text, isComplete };
}

/** Browsers run no scripts and load no other resources for an SVG that is used as an image. */
async function loadImage({ path, name, size }: FileInfo, signal: AbortSignal): Promise<Content> {
  if (size > maxImageBytes) {
    return { refusal: `Images over ${formatBytes(maxImageBytes)} have no preview.` };
  }
  const bytes = await readStart(path, maxImageBytes, signal);
  // Browsers recognize every raster format by its content, whichever of them is named.
  const type = isSvg(name) ? "image/svg+xml" : "image/png";
  const image = new Image();
  const isValid = await new Promise<boolean>((resolve) => {
    const reader = new FileReader();
    reader.onload = () => (image.src = reader.result as string);
    reader.onerror = image.onerror = () => resolve(false);
    image.onload = () => resolve(true);
    reader.readAsDataURL(new Blob([bytes], { type }));
  });
  const pixels = image.naturalWidth * image.naturalHeight;
  if (!isValid || pixels === 0) return { refusal: "This file is not a valid image." };
  if (pixels > maxPixels) return { refusal: "This image has too many pixels for a preview." };
  return { image };
}

/** Reads at most `limit` bytes, even if a proxy ignores the range. */
async function readStart(path: string, limit: number, signal: AbortSignal): Promise<Blob> {
  const headers = { range: `bytes=0-${limit - 1}` };
  const reader = (
    await send("/files/content", { query: { path }, headers, signal })
  ).body!.getReader();
  const chunks: BlobPart[] = [];
  for (let size = 0; size < limit;) {
    const { done, value } = await reader.read();
    if (done) break;
    chunks.push(value);
    size += value.length;
  }
  await reader.cancel();
  return new Blob(chunks).slice(0, limit);
}
