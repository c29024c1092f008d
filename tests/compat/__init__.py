"""Tests of the APIs of hustdb, hustmq, kalavara, minikeyvalue and the JSON store."""
