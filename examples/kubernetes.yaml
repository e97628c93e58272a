# SPDX-License-Identifier: Apache-2.0
# Trains torch_ddp.py with one rank in each of 3 pods. See docs/guides/kubernetes.md.
apiVersion: v1
kind: Secret
metadata:
  name: train
stringData:
  secret: REPLACE # too short, so hocket refuses it
---
apiVersion: v1
kind: Service
metadata:
  name: train
spec:
  clusterIP: None # headless: each pod gets the name HOSTNAME.train
  publishNotReadyAddresses: true # ranks need the names before they are ready
  selector:
    job-name: train
---
apiVersion: batch/v1
kind: Job
metadata:
  name: train
spec:
  completionMode: Indexed # the host names are train-0, train-1, ...
  completions: 3
  parallelism: 3
  backoffLimit: 12 # one failure restarts every rank, and each restart counts
  template:
    spec:
      subdomain: train
      restartPolicy: OnFailure
      securityContext:
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000 # the group of the secret file
      containers:
        - name: rank
          image: IMAGE
          command: [python, examples/torch_ddp.py, --check]
          env:
            - name: RANK
              valueFrom:
                fieldRef:
                  fieldPath: metadata.annotations['batch.kubernetes.io/job-completion-index']
            - name: WORLD_SIZE
              value: "3"
            - name: MASTER_ADDR
              value: train-0.train
            - name: MASTER_PORT
              value: "29500"
            - name: HOCKET_INIT_TIMEOUT # C and hocket.init() programs; PyTorch has its own
              value: "600"
            - name: HOCKET_SECRET_FILE
              value: /run/hocket/secret
          volumeMounts:
            - name: secret
              mountPath: /run/hocket
              readOnly: true
      volumes:
        - name: secret
          secret:
            secretName: train
            defaultMode: 0440 # hocket refuses the default, 0644
