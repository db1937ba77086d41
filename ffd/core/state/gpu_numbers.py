"""Number GPUs as nvidia-smi does. The scheduler's indices differ, for example under CUDA_VISIBLE_DEVICES=2,3."""

from ffd.core.model import Item, Node
from ffd.core.state.apply import State


def numbers_of(node: Node) -> tuple[int, ...]:
    """Return the number of each GPU, by index. Return `()` if the node chooses its GPUs itself, as on Kubernetes."""
    if node.assigns_gpus:
        return ()
    return node.gpu_numbers or tuple(range(node.gpu_count))


def held_numbers(state: State, item: Item) -> tuple[int, ...]:
    """Return the numbers of the GPUs that an item holds. Return `()` if they are unknown or on several nodes."""
    places = [place for place in item.live.places if place.gpus] if item.live else []
    if len({place.node for place in places}) != 1 or places[0].node not in state.capacity.nodes:
        return ()
    numbers = numbers_of(state.capacity.nodes[places[0].node].node)
    return tuple(sorted({numbers[index] for place in places for index in place.gpus if index < len(numbers)}))
