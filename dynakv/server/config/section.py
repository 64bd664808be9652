"""The base class of the configuration's tables, and the value types that several tables use."""

from typing import Annotated

from pydantic import BaseModel, BeforeValidator, ConfigDict

from dynakv.server.config import validators

Int = Annotated[int, BeforeValidator(validators.reject_boolean)]


class Section(BaseModel):
    """Base class for a table of the configuration. It is immutable and rejects unknown keys."""

    model_config = ConfigDict(extra="forbid", frozen=True)
