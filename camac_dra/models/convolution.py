"""The convolutional encoder that built-in networks use for pictures."""

import math

import torch
from torch import nn

from camac_dra.environment.third_party.pictures import Picture

PICTURE_FEATURES = 128
_MIN_SIDE_FOR_STRIDES = 36  # pixels; smaller pictures would lose their detail in the wide first filter


class PictureEncoder(nn.Module):
    """Replaces the picture at the start of a flat observation with ``PICTURE_FEATURES`` learned features.

    The two convolutions are those of Mnih et al. 2013, or two 3 by 3 filters for a small picture. A linear
    layer with layer normalisation follows (Yarats et al. 2021). Other entries, such as an agent id, pass
    through. The picture may be uint8, and must have passed through `Picture.scale_down`.
    """

    ranges: torch.Tensor
    is_compressed: torch.Tensor

    def __init__(
        self, picture: Picture, input_size: int, generator: torch.Generator | None, count: int = 1
    ) -> None:
        """``input_size`` is the total length of ``count`` observations, which share the encoder."""
        super().__init__()
        self.picture = picture
        self.count = count
        if picture.ranges is not None:
            ranges = torch.tensor(picture.ranges).t()[..., None, None]  # (2, channels, 1, 1)
            self.register_buffer("ranges", ranges, persistent=False)
        if picture.compressed:
            flags = torch.tensor([channel in picture.compressed for channel in range(picture.channels)])
            self.register_buffer("is_compressed", flags[:, None, None], persistent=False)
        self.output_size = input_size + count * (PICTURE_FEATURES - picture.size)
        if min(picture.resolution) >= _MIN_SIDE_FOR_STRIDES:
            first = nn.Conv2d(picture.channels, 16, 8, stride=4, padding=_padding(picture))
            second = nn.Conv2d(16, 32, 4, stride=2)
        else:
            first = nn.Conv2d(picture.channels, 16, 3, padding=1)
            second = nn.Conv2d(16, 32, 3, stride=2, padding=1)
        self.convolutions = nn.Sequential(first, nn.ReLU(), second, nn.ReLU(), nn.Flatten())
        with torch.no_grad():
            size = self.convolutions(torch.zeros(1, picture.channels, *picture.resolution)).shape[1]
        self.projection = nn.Linear(size, PICTURE_FEATURES)
        self.norm = nn.LayerNorm(PICTURE_FEATURES)
        for layer in (first, second, self.projection):
            nn.init.kaiming_normal_(layer.weight, nonlinearity="relu", generator=generator)
            assert layer.bias is not None
            nn.init.zeros_(layer.bias)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Map (..., input_size), uint8 or float32, to (..., output_size) float32."""
        picture = self.picture
        rows = x.reshape(-1, x.shape[-1] // self.count)
        pixels = rows[:, : picture.size].detach().to(torch.float32, copy=True)
        pixels = picture.to_channels_first(pixels, picture.resolution)
        features = self.convolutions(self._scaled(pixels))
        encoded = torch.cat([self.norm(self.projection(features)), rows[:, picture.size :].float()], dim=1)
        return encoded.reshape(*x.shape[:-1], self.output_size)

    def _scaled(self, pixels: torch.Tensor) -> torch.Tensor:
        """Scale (rows, channels, height, width), which may be overwritten."""
        picture = self.picture
        if picture.compressed:
            return torch.where(self.is_compressed, pixels.asinh(), pixels / picture.scale)
        if picture.ranges is not None:
            return pixels.sub_(self.ranges[0]).div_(self.ranges[1])
        return pixels.div_(picture.scale)


def _padding(picture: Picture) -> tuple[int, int]:
    """Return the rows and columns of zeros on each side that let the strided filters cover every pixel."""
    if not picture.padded:
        return 0, 0
    # Together, the two filters have a field of 20 pixels and a stride of 8.
    rows, columns = (math.ceil((20 - side) % 8 / 2) for side in picture.resolution)
    return rows, columns
