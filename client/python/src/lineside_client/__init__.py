"""Client of Lineside's gateways: typed, sync and async, with failover.

    with Client("http://localhost:8080") as client:
        print(client.predict("surface-defects", "part.png").verdict)

`_api` turns a method into requests, `_failover` takes each to a gateway that responds, and `_drivers` does the I/O.
"""

from ._drivers import AsyncClient, Client
from ._errors import (
    DeadlineExceeded,
    InferenceFailed,
    InvalidRequest,
    JobFailed,
    LinesideError,
    NotFound,
    PermissionDenied,
    RateLimited,
    Unauthenticated,
    Unavailable,
)
from ._results import (
    Anomaly,
    Box,
    Embeddings,
    Generation,
    Inference,
    Job,
    JobPage,
    Label,
    Model,
    Prediction,
    TensorSpec,
    ToolCall,
    Usage,
)
from ._tensor import Tensor

__all__ = [
    "Anomaly", "AsyncClient", "Box", "Client", "DeadlineExceeded", "Embeddings", "Generation", "Inference",
    "InferenceFailed", "InvalidRequest", "Job", "JobFailed", "JobPage", "Label", "LinesideError", "Model", "NotFound",
    "PermissionDenied", "Prediction", "RateLimited", "Tensor", "TensorSpec", "ToolCall", "Unauthenticated", "Unavailable",
    "Usage",
]  # fmt: skip
