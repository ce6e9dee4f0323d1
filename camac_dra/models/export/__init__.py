"""Export of trained policies to ONNX: the graph, its check against the policy, and the files."""
