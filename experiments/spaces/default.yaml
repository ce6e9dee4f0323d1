# A search space for the tune command, keyed by dotted setting path. Distributions: uniform and loguniform
# (between two numbers), randint (integers, both ends inclusive), choice (one of a list), grid (all of a list).

model.learning_rate: {loguniform: [1e-4, 1e-2]}
model.gamma: {choice: [0.9, 0.95, 0.98]}
training.gae_lambda: {uniform: [0.8, 0.98]}
training.entropy_coeff: {loguniform: [1e-4, 3e-2]}
training.num_epochs: {randint: [2, 8]}
training.batch_size: {choice: [1024, 2048, 4096]}
