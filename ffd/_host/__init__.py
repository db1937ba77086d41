"""This installation of ffd and its machine."""
