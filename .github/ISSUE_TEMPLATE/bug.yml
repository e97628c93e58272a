name: Bug report
description: A job fails, hangs, is slow or gives wrong results.
body:
  - type: textarea
    id: problem
    attributes:
      label: What happened?
      description: Say what you expected, and whether the job works on Gloo or MPI.
    validations:
      required: true
  - type: textarea
    id: job
    attributes:
      label: How did you start the job?
      description: Give the command, the versions of Python and PyTorch or JAX, and a small program.
    validations:
      required: true
  - type: textarea
    id: info
    attributes:
      label: Output of hocket info
      description: Run `hocket info` with the job's environment variables.
      render: text
    validations:
      required: true
  - type: textarea
    id: why
    attributes:
      label: Output of hocket why
      description: >-
        Run `hocket why` on a host of the job, while it hangs or after it has failed.
        Remove any host or file name that should not be public.
      render: text
