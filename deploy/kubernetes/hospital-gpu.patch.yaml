# Gives the site of hospital.yaml an NVIDIA GPU. The cluster needs NVIDIA's device plugin.

spec:
  template:
    spec:
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      containers:
        - name: hospital
          resources:
            limits: {nvidia.com/gpu: "1"}
          volumeMounts:
            - {name: shm, mountPath: /dev/shm}
      volumes:
        # With several GPUs, NCCL needs more than the default of 64 MB.
        - {name: shm, emptyDir: {medium: Memory, sizeLimit: 1Gi}}
