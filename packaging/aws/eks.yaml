AWSTemplateFormatVersion: "2010-09-09"
Description: >-
  An EKS cluster for the Helm chart of Meridian: a host in each of three zones, volumes of EBS,
  network policies, and a registry for the image. docs/operating/aws.md explains the steps.

Parameters:
  Network:
    Description: The first two numbers of the private addresses
    Type: String
    Default: "10.20"
    AllowedPattern: "10\\.[0-9]{1,3}"
  AdminAddresses:
    Description: "The addresses from which kubectl and helm connect, such as 203.0.113.0/24"
    Type: CommaDelimitedList
  KubernetesVersion:
    Description: Since 1.35, Kubernetes tells the nodes their zones
    Type: String
    Default: "1.35"
  Processor:
    Description: The processor of InstanceType, and of the image of Meridian
    Type: String
    AllowedValues: [arm64, amd64]
    Default: arm64
  InstanceType:
    Description: See the sizes in docs/operating/aws.md
    Type: String
    Default: m7g.large

Mappings:
  Processors:
    arm64: { Image: AL2023_ARM_64_STANDARD }
    amd64: { Image: AL2023_x86_64_STANDARD }

Resources:
  Vpc:
    Type: AWS::EC2::VPC
    Properties:
      CidrBlock: !Sub "${Network}.0.0/16"
      EnableDnsHostnames: true
  Internet:
    Type: AWS::EC2::InternetGateway
  InternetAttachment:
    Type: AWS::EC2::VPCGatewayAttachment
    Properties: { VpcId: !Ref Vpc, InternetGatewayId: !Ref Internet }
  Routes:
    Type: AWS::EC2::RouteTable
    Properties: { VpcId: !Ref Vpc }
  ToInternet:
    Type: AWS::EC2::Route
    DependsOn: InternetAttachment
    Properties:
      RouteTableId: !Ref Routes
      DestinationCidrBlock: 0.0.0.0/0
      GatewayId: !Ref Internet
  # Each pod takes an address of its subnet. Kubernetes finds the subnets of load balancers by the tags.
  Subnet1:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.16.0/20"
      AvailabilityZone: !Select [0, !GetAZs ""]
      MapPublicIpOnLaunch: true
      Tags:
        - { Key: kubernetes.io/role/elb, Value: "1" }
        - { Key: !Sub "kubernetes.io/cluster/${AWS::StackName}", Value: shared }
  Subnet2:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.32.0/20"
      AvailabilityZone: !Select [1, !GetAZs ""]
      MapPublicIpOnLaunch: true
      Tags:
        - { Key: kubernetes.io/role/elb, Value: "1" }
        - { Key: !Sub "kubernetes.io/cluster/${AWS::StackName}", Value: shared }
  Subnet3:
    Type: AWS::EC2::Subnet
    Properties:
      VpcId: !Ref Vpc
      CidrBlock: !Sub "${Network}.48.0/20"
      AvailabilityZone: !Select [2, !GetAZs ""]
      MapPublicIpOnLaunch: true
      Tags:
        - { Key: kubernetes.io/role/elb, Value: "1" }
        - { Key: !Sub "kubernetes.io/cluster/${AWS::StackName}", Value: shared }
  Subnet1Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet1, RouteTableId: !Ref Routes }
  Subnet2Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet2, RouteTableId: !Ref Routes }
  Subnet3Routes:
    Type: AWS::EC2::SubnetRouteTableAssociation
    Properties: { SubnetId: !Ref Subnet3, RouteTableId: !Ref Routes }

  ClusterRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: eks.amazonaws.com }
            Action: sts:AssumeRole
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonEKSClusterPolicy"]
  Cluster:
    Type: AWS::EKS::Cluster
    Properties:
      Name: !Ref AWS::StackName
      Version: !Ref KubernetesVersion
      RoleArn: !GetAtt ClusterRole.Arn
      # The user that deploys the stack administers the cluster.
      AccessConfig: { AuthenticationMode: API, BootstrapClusterCreatorAdminPermissions: true }
      ResourcesVpcConfig:
        SubnetIds: [!Ref Subnet1, !Ref Subnet2, !Ref Subnet3]
        EndpointPrivateAccess: true
        EndpointPublicAccess: true
        PublicAccessCidrs: !Ref AdminAddresses
  # Without this setting, EKS accepts the network policy of the chart, and ignores it.
  PodNetwork:
    Type: AWS::EKS::Addon
    Properties:
      ClusterName: !Ref Cluster
      AddonName: vpc-cni
      ResolveConflicts: OVERWRITE
      ConfigurationValues: '{"enableNetworkPolicy": "true"}'

  HostRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: ec2.amazonaws.com }
            Action: sts:AssumeRole
      ManagedPolicyArns:
        - !Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonEKSWorkerNodePolicy"
        - !Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonEKS_CNI_Policy"
        - !Sub "arn:${AWS::Partition}:iam::aws:policy/AmazonEC2ContainerRegistryReadOnly"
  # A group for each zone, because a new host must be in the zone of the volume of the old one. Each
  # group depends on the one before, so that the stack changes one zone at a time.
  Hosts1:
    Type: AWS::EKS::Nodegroup
    DependsOn: [ToInternet, PodNetwork, Subnet1Routes]
    Properties:
      ClusterName: !Ref Cluster
      Version: !Ref KubernetesVersion
      NodeRole: !GetAtt HostRole.Arn
      Subnets: [!Ref Subnet1]
      AmiType: !FindInMap [Processors, !Ref Processor, Image]
      InstanceTypes: [!Ref InstanceType]
      ScalingConfig: { MinSize: 1, DesiredSize: 1, MaxSize: 2 }
  Hosts2:
    Type: AWS::EKS::Nodegroup
    DependsOn: [Hosts1, Subnet2Routes]
    Properties:
      ClusterName: !Ref Cluster
      Version: !Ref KubernetesVersion
      NodeRole: !GetAtt HostRole.Arn
      Subnets: [!Ref Subnet2]
      AmiType: !FindInMap [Processors, !Ref Processor, Image]
      InstanceTypes: [!Ref InstanceType]
      ScalingConfig: { MinSize: 1, DesiredSize: 1, MaxSize: 2 }
  Hosts3:
    Type: AWS::EKS::Nodegroup
    DependsOn: [Hosts2, Subnet3Routes]
    Properties:
      ClusterName: !Ref Cluster
      Version: !Ref KubernetesVersion
      NodeRole: !GetAtt HostRole.Arn
      Subnets: [!Ref Subnet3]
      AmiType: !FindInMap [Processors, !Ref Processor, Image]
      InstanceTypes: [!Ref InstanceType]
      ScalingConfig: { MinSize: 1, DesiredSize: 1, MaxSize: 2 }

  # Gives the driver of the volumes its role.
  PodIdentity:
    Type: AWS::EKS::Addon
    DependsOn: Hosts3
    Properties: { ClusterName: !Ref Cluster, AddonName: eks-pod-identity-agent }
  VolumeRole:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: "2012-10-17"
        Statement:
          - Effect: Allow
            Principal: { Service: pods.eks.amazonaws.com }
            Action: ["sts:AssumeRole", "sts:TagSession"]
      ManagedPolicyArns: [!Sub "arn:${AWS::Partition}:iam::aws:policy/service-role/AmazonEBSCSIDriverPolicy"]
  Volumes:
    Type: AWS::EKS::Addon
    DependsOn: PodIdentity
    Properties:
      ClusterName: !Ref Cluster
      AddonName: aws-ebs-csi-driver
      PodIdentityAssociations:
        - { ServiceAccount: ebs-csi-controller-sa, RoleArn: !GetAtt VolumeRole.Arn }

  Images:
    Type: AWS::ECR::Repository
    DeletionPolicy: Retain
    UpdateReplacePolicy: Retain
    Properties: { ImageTagMutability: IMMUTABLE }

Outputs:
  Repository:
    Description: For image.repository in the values of the chart
    Value: !GetAtt Images.RepositoryUri
  Vpc:
    Description: For msk.yaml and rds.yaml
    Value: !Ref Vpc
    Export: { Name: !Sub "${AWS::StackName}-Vpc" }
  Subnets:
    Description: For msk.yaml and rds.yaml
    Value: !Sub "${Subnet1},${Subnet2},${Subnet3}"
    Export: { Name: !Sub "${AWS::StackName}-Subnets" }
  SecurityGroup:
    Description: That of the hosts and their pods, for msk.yaml and rds.yaml
    Value: !GetAtt Cluster.ClusterSecurityGroupId
    Export: { Name: !Sub "${AWS::StackName}-SecurityGroup" }
