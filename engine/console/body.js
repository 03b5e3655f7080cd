// Turns the bytes of a body into text for display.

import { h } from "./dom.js";
import { bytes, hexDump, indentJson } from "./format.js";
import { small } from "./widgets.js";

const TEXT_BYTES_MAX = 256 * 1024;
const HEX_BYTES_MAX = 4096;

/** @param {string} base64 */
export function fromBase64(base64) {
  const binary = atob(base64);
  return new Uint8Array(binary.length).map((_, index) => binary.charCodeAt(index));
}

/**
 * The start of a gzip stream, a little more than can be shown. Null if the data is not gzip.
 * @param {Uint8Array<ArrayBuffer>} data
 */
async function gunzip(data) {
  if (data[0] !== 0x1f || data[1] !== 0x8b) return null;
  // Small pieces limit the output of one step, which can be a thousand times its input.
  let at = 0;
  const pieces = new ReadableStream({
    pull: (stream) => (at < data.length ? stream.enqueue(data.subarray(at, (at += 4096))) : stream.close()),
  });
  const reader = pieces.pipeThrough(new DecompressionStream("gzip")).getReader();
  const chunks = [];
  try {
    for (let size = 0; size <= TEXT_BYTES_MAX;) {
      const { value } = await reader.read();
      if (!value) break;
      chunks.push(value);
      size += value.length;
    }
    await reader.cancel();
  } catch {
    return null;
  }
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/**
 * Decodes by the declared character set. Null if the bytes are not such text.
 * @param {Uint8Array} data
 * @param {Maybe<string>} charset
 * @param {boolean} isCut
 */
function toText(data, charset, isCut) {
  // Senders often label UTF-8 as another character set. Only these can be mistaken for it.
  const labels = /^(utf-16|iso-2022)/i.test(charset ?? "") ? [charset] : ["utf-8", charset];
  for (const label of labels) {
    try {
      if (label) return new TextDecoder(label, { fatal: true, ignoreBOM: true }).decode(data, { stream: isCut });
    } catch {
      // The label is unknown, or the bytes are invalid.
    }
  }
  return null;
}

/**
 * One line for each field of a form, without added spaces, so that a search finds a copied line. A part that is not
 * text stays escaped.
 * @param {string} form
 * @param {Maybe<string>} charset
 */
function formFields(form, charset) {
  const fields = new URLSearchParams(form);
  const declared = fields.get("charset") ?? fields.get("_charset_") ?? charset;
  /** @param {string} part */
  const unescape = (part) => {
    const pieces = part.replaceAll("+", " ").split(/%([\da-f]{2})/i);
    const data = pieces.flatMap((piece, at) => (at % 2 ? parseInt(piece, 16) : [...new TextEncoder().encode(piece)]));
    return toText(Uint8Array.from(data), declared, false) ?? part;
  };
  const lines = form.split("&").map((field) => {
    const [name, ...value] = field.split("=");
    return field && `${unescape(name)}=${indentJson(unescape(value.join("=")))}`;
  });
  return lines.filter(Boolean).join("\n");
}

/**
 * A body as text: decompressed, with JSON indented and form fields decoded, or else in hexadecimal.
 * @param {Uint8Array<ArrayBuffer>} data
 * @param {Maybe<string>} contentType
 * @returns {Promise<{ text: string, isGzip: boolean, cutAt: number | false }>}
 */
export async function decode(data, contentType) {
  const inflated = await gunzip(data);
  const [body, isGzip] = [inflated ?? data, inflated !== null];
  const [, charset] = /;\s*charset="?([^";\s]+)/i.exec(contentType ?? "") ?? [];
  const isCut = body.length > TEXT_BYTES_MAX;
  const raw = toText(body.subarray(0, TEXT_BYTES_MAX), charset, isCut);
  if (raw === null) {
    const cutAt = body.length > HEX_BYTES_MAX && HEX_BYTES_MAX;
    return { text: hexDump(body.subarray(0, HEX_BYTES_MAX)), isGzip, cutAt };
  }
  const isForm = contentType?.startsWith("application/x-www-form-urlencoded") && /^[^\s{["=]+=/.test(raw);
  return { text: isForm ? formFields(raw, charset) : indentJson(raw), isGzip, cutAt: isCut && TEXT_BYTES_MAX };
}

/**
 * @param {Uint8Array<ArrayBuffer>} data
 * @param {Maybe<string>} contentType
 */
export async function bodyView(data, contentType) {
  const { text, isGzip, cutAt } = await decode(data, contentType);
  const notes = [contentType, isGzip && "decoded from gzip", cutAt && `first ${bytes(cutAt)}`];
  return { text: h("pre", { tabindex: 0 }, text), note: small(notes.filter(Boolean).join(", ")) };
}
