"""The parts that the SDK's clients share."""
