"""Runs the real model loaders. Importing them takes seconds, so one process serves all jobs.

Each line of input is a JSON array: an action and its arguments. Each is answered by a line with the
seconds that it took, and for a load also a checksum. A load copies every tensor into memory that is
already allocated, as it would to a GPU.
"""

import json
import multiprocessing
import os
import sys
import time
import warnings
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import torch
import torch.distributed.checkpoint as dcp
from fastsafetensors import fastsafe_open
from runai_model_streamer import SafetensorsStreamer
from safetensors import safe_open
from transformers import LlamaConfig, LlamaForCausalLM
from transformers.utils import logging

RANKS, SHARDS = 4, 4
LAYER_MIB, EMBEDDINGS_MIB = 24.5, 8
FORK = multiprocessing.get_context("fork")


def empty_model(mib):
    """Returns a Llama without storage. Its embeddings make up for the rounding to whole layers."""
    layers = int((mib - EMBEDDINGS_MIB) * 7 / 8 / LAYER_MIB)
    config = LlamaConfig(
        hidden_size=1024,
        intermediate_size=2816,
        num_attention_heads=16,
        num_hidden_layers=layers,
        vocab_size=int((mib - layers * LAYER_MIB) * 256),
    )
    with torch.device("meta"):
        return LlamaForCausalLM(config).to(torch.bfloat16)


def random_model(mib):
    model = empty_model(mib).to_empty(device="cpu")
    torch.manual_seed(1)
    for tensor in model.state_dict().values():
        tensor.view(torch.int64).random_()
    return model


def checksum(tensors):
    return sum(int(each.view(torch.int16).numpy().sum(dtype="int64")) for each in tensors)


def write(directory, mib):
    model = random_model(mib)
    model.save_pretrained(directory, max_shard_size=int(1.1 * mib * 2**20 / SHARDS))
    dcp.save(model.state_dict(), checkpoint_id=directory, no_dist=True)
    return {"seconds": 0, "checksum": checksum(model.state_dict().values())}


def shards_of(directory):
    return sorted(map(str, Path(directory).glob("*.safetensors")))


def with_safetensors(directory, _rank):
    """Loads like vLLM on default settings: shard by shard, in the order of the tensors' names."""
    for path in shards_of(directory):
        with safe_open(path, framework="pt") as shard:
            yield from map(shard.get_tensor, shard.keys())


def with_transformers(directory, _rank):
    yield from LlamaForCausalLM.from_pretrained(directory).state_dict().values()


def with_ranks(directory, rank):
    """Takes one rank's slices for tensor parallelism: columns of two kinds of matrix, else rows."""
    for path in shards_of(directory):
        with safe_open(path, framework="pt") as shard:
            for name in shard.keys():  # noqa: SIM118 (it is not iterable)
                tensor = shard.get_slice(name)
                by_columns = "o_proj" in name or "down_proj" in name
                size = tensor.get_shape()[by_columns]
                part = slice(rank * size // RANKS, (rank + 1) * size // RANKS)
                yield tensor[:, part] if by_columns else tensor[part]


def with_runai(directory, _rank):
    with SafetensorsStreamer() as streamer:
        streamer.stream_files(shards_of(directory))
        yield from (tensor for _, tensor in streamer.get_tensors())


def with_fastsafetensors(directory, _rank):
    for path in shards_of(directory):
        with fastsafe_open([path], nogds=True) as shard:
            yield from map(shard.get_tensor, shard.keys())


def now():
    """Returns the time, and the seconds for which the average CPU was idle."""
    return time.monotonic(), float(Path("/proc/uptime").read_text().split()[1]) / os.cpu_count()


def load_rank(loader, directory, mib, rank=0, barrier=None):
    if loader == "dcp":
        shapes = empty_model(mib).state_dict().items()
        state = {name: torch.zeros(each.shape, dtype=each.dtype) for name, each in shapes}
        began = now()
        dcp.load(state, checkpoint_id=directory, no_dist=True)
        return began, now(), checksum(state.values())
    count = (mib + 1) * 2**19 // (RANKS if barrier else 1)
    memory, used = torch.zeros(count, dtype=torch.bfloat16), 0
    if barrier:
        barrier.wait()
    began = now()
    for tensor in globals()[f"with_{loader}"](directory, rank):
        memory[used : used + tensor.numel()].view(tensor.shape).copy_(tensor)
        used += tensor.numel()
    return began, now(), checksum([memory])


def load(loader, directory, mib):
    if loader == "ranks":
        # As torchrun does.
        torch.set_num_threads(1)
        with FORK.Manager() as manager, ProcessPoolExecutor(RANKS, FORK) as pool:
            barrier = manager.Barrier(RANKS)
            jobs = [
                pool.submit(load_rank, loader, directory, mib, n, barrier) for n in range(RANKS)
            ]
            results = [job.result() for job in jobs]
    else:
        results = [load_rank(loader, directory, mib)]
    starts, ends, checksums = zip(*results, strict=True)
    seconds, idle = (end - start for start, end in zip(min(starts), max(ends), strict=True))
    return {"seconds": seconds, "busyShare": 1 - idle / seconds, "checksum": sum(checksums)}


def save(writer, directory, mib):
    """Saves a checkpoint with `dcp`, or the bare bytes of its tensors with `plain`. Both sync."""
    state = random_model(mib).state_dict()
    began = time.monotonic()
    if writer == "dcp":
        dcp.save(state, checkpoint_id=directory, no_dist=True)
    else:
        Path(directory).mkdir()
        with Path(directory, "tensors").open("wb") as file:
            file.writelines(each.view(torch.uint8).numpy() for each in state.values())
            file.flush()
            os.fsync(file.fileno())
    return {"seconds": time.monotonic() - began}


def main():
    logging.disable_progress_bar()
    warnings.filterwarnings("ignore", "torch.distributed is")
    for line in sys.stdin:
        action, *arguments = json.loads(line)
        # A new process leaves no file open or mapped.
        with ProcessPoolExecutor(1, FORK) as pool:
            result = pool.submit(globals()[action], *arguments).result()
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main()
