"""The version of Holdfast. The build reads it here, and a test checks the files that repeat it."""

VERSION = "0.5.0"
