"""Decide whose checkpoints a directory holds, and which ones ffd keeps."""
