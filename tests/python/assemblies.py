"""Drawn assemblies in a fixture, complete or with one fault. No camera has seen them."""

import math
from dataclasses import dataclass, replace

import numpy as np
from PIL import Image, ImageDraw

Colour = tuple[int, int, int]

WIDTH, HEIGHT = 640, 480
FAULTS = ["colour", "missing", "moved", "swapped"]
DISTURBANCES = ["shift", "turn", "dim", "white balance"]
RED, ORANGE, YELLOW, GREEN, BLUE = (200, 40, 35), (230, 125, 30), (225, 200, 45), (50, 165, 75), (45, 95, 205)
WHITE, STEEL, BLACK, TAN = (225, 225, 220), (150, 153, 158), (28, 28, 30), (190, 150, 100)
ROUND = 40


@dataclass(frozen=True)
class Piece:
    """A rectangle, or a polygon with so many `corners`, which is turned anew on each part. (0, 0) is the image's centre."""

    at: tuple[float, float]
    size: tuple[float, float]
    colour: Colour
    corners: int = 0
    wrong_colour: Colour | None = None


@dataclass(frozen=True)
class Assembly:
    background: Colour
    body: list[Piece]
    components: list[Piece]
    free_places: list[tuple[float, float]]


CIRCLE = [(135 * math.cos(at * math.pi / 3), 135 * math.sin(at * math.pi / 3)) for at in range(6)]
SLOTS = [(x, y) for y in (-85, 85) for x in (-185, -100, -15, 70)]
FUSES = [(RED, BLUE), (BLUE, GREEN), (YELLOW, ORANGE), (RED, ORANGE), (GREEN, YELLOW), (TAN, RED), (BLUE, WHITE)]

ASSEMBLIES = {
    "board": Assembly(
        (105, 105, 110),
        [Piece((0, 0), (500, 350), (25, 105, 60)), *(Piece((0, y), (440, 4), (55, 140, 85)) for y in (-60, -45, 50, 65))],
        [
            Piece((-20, 0), (90, 70), BLACK),
            Piece((-185, -5), (50, 120), WHITE, wrong_colour=TAN),
            Piece((110, -110), (54, 54), BLUE, ROUND, ORANGE),
            Piece((190, -110), (54, 54), STEEL, ROUND),
            Piece((190, 115), (36, 36), RED, ROUND, YELLOW),
            Piece((-70, 120), (64, 28), TAN, wrong_colour=BLUE),
        ],
        [(-90, -115), (65, 118), (160, 0)],
    ),
    "flange": Assembly(
        (200, 198, 190),
        [Piece((0, 0), (390, 390), (120, 123, 128), ROUND), *(Piece(at, (22, 22), BLACK, ROUND) for at in CIRCLE)],
        [
            *(Piece(at, (52, 52), (185, 187, 190), 6, (190, 165, 85)) for at in CIRCLE[:5]),
            Piece((0, 0), (80, 80), RED, ROUND, ORANGE),
        ],
        [CIRCLE[5]],
    ),
    "fuse box": Assembly(
        (140, 125, 100),
        [Piece((0, 0), (510, 340), (48, 48, 52)), *(Piece(at, (12, 60), (12, 12, 12)) for at in SLOTS)],
        [
            *(Piece(at, (36, 84), own, wrong_colour=wrong) for at, (own, wrong) in zip(SLOTS, FUSES, strict=False)),
            Piece((180, -75), (84, 84), STEEL),
        ],
        [SLOTS[7], (180, 85)],
    ),
}


def components(assembly: Assembly, fault: str, random: np.random.Generator) -> list[Piece]:
    pieces = [assembly.components[at] for at in random.permutation(len(assembly.components))]
    if fault == "colour":
        at, wrong = next((at, piece.wrong_colour) for at, piece in enumerate(pieces) if piece.wrong_colour)
        pieces[at] = replace(pieces[at], colour=wrong)
    elif fault == "missing":
        del pieces[0]
    elif fault == "moved":
        pieces[0] = replace(pieces[0], at=assembly.free_places[random.integers(len(assembly.free_places))])
    elif fault == "swapped":
        at = next(at for at, piece in enumerate(pieces) if piece.colour != pieces[0].colour)
        pieces[0], pieces[at] = replace(pieces[0], at=pieces[at].at), replace(pieces[at], at=pieces[0].at)
    return pieces


def outline(piece: Piece, scale: float, phase: float) -> list[complex]:
    width, height = (scale * side / 2 for side in piece.size)
    if not piece.corners:
        return [complex(x * width, y * height) for x, y in [(-1, -1), (1, -1), (1, 1), (-1, 1)]]
    return [width * np.exp(1j * (phase + 2 * math.pi * at / piece.corners)) for at in range(piece.corners)]


def render(name: str, seed: int, kind: str = "", play: float = 1) -> Image.Image:
    """`kind` is a fault, or a disturbance of a good part. With a `play` of 1, parts lie within 4 pixels and 1 degree."""
    assembly, random = ASSEMBLIES[name], np.random.default_rng(seed)
    sign, direction = random.choice([-1, 1]), np.exp(2j * math.pi * random.random())
    centre = complex(WIDTH, HEIGHT) / 2 + play * complex(*random.uniform(-4, 4, 2))
    centre += (kind == "shift") * 0.03 * WIDTH * direction
    turn = np.exp(1j * math.radians(play * random.uniform(-1, 1) + (kind == "turn") * 3 * sign))
    # At twice the size, for smooth edges.
    image = Image.new("RGB", (2 * WIDTH, 2 * HEIGHT), assembly.background)

    def draw(piece: Piece, scale: float, shade: float, phase: float) -> None:
        points = [2 * (centre + turn * (complex(*piece.at) + corner)) for corner in outline(piece, scale, phase)]
        colour = tuple(round(shade * value) for value in piece.colour)
        ImageDraw.Draw(image).polygon([(point.real, point.imag) for point in points], colour)

    for piece in assembly.body:
        draw(piece, 1, 1, 0)
    for piece in components(assembly, kind, random):
        phase, shade = random.uniform(0, math.pi), random.uniform(0.97, 1.03)
        for scale, part in [(1, 0.6), (0.86, 1), (0.3, 0.8)]:
            draw(piece, scale, shade * part, phase)
    gains = np.full(3, random.uniform(0.97, 1.03) * (0.85 if kind == "dim" else 1))
    gains *= 1 + (kind == "white balance") * 0.03 * sign * np.array([1, 0, -1])
    noise = 2.5 * random.standard_normal((HEIGHT, WIDTH, 3), np.float32)
    return Image.fromarray((np.asarray(image.reduce(2)) * gains.astype(np.float32) + noise).clip(0, 255).astype(np.uint8))
